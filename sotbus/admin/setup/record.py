"""The record of what setup has done on this box. Autostart reads it, and ``setup --remove`` undoes it."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field
from typing import Any

from sotbus.admin.setup import migrations
from sotbus.client.session.autostart import RECORD_VERSION, read_record
from sotbus.config import documents
from sotbus.errors import ConfigError


@dataclass
class SetupRecord:
    """The changes that setup has made. Each is saved before it is made, so that an interrupted setup can be undone.

    :param node: how the node is started (:func:`sotbus.node.launch.describe`).
    :param unit: the path of the node's systemd unit.
    :param link: the target of the symlink that setup made in ``~/.local/bin``.
    :param plugins: the plugins added to the config.
    :param plugin_settings: the settings written to the tables of scheduler plugins, by plugin.
    :param clusters: the clusters added by ``--cluster``.
    :param defaults: the settings added in place of built-in defaults, such as ``human.inbox``, by dotted key.
    :param default_tables: the tables that setup added to the config file for those settings.
    :param replaced: the earlier values of keys in the config's ``[node]`` table, which ``--remove`` restores. None
        means that the key was not set.
    :param added_table: whether setup added the ``[node]`` table to the config file.
    :param rules: the permission rules added, by agent program and settings file.
    :param permissions: False if the user declined the permission rules.
    :param systemd: False if the user declined the systemd unit.
    :param pool: the stamp of the login pool when this host last enrolled in it.
    :param enrolled: whether the pool set this host up, and so keeps its config and removes it in the end.
    """

    path: str
    node: dict[str, Any] = field(default_factory=dict)
    unit: str = ""
    link: str = ""
    plugins: list[str] = field(default_factory=list)
    plugin_settings: dict[str, dict[str, str]] = field(default_factory=dict)
    clusters: list[str] = field(default_factory=list)
    defaults: dict[str, Any] = field(default_factory=dict)
    default_tables: list[str] = field(default_factory=list)
    replaced: dict[str, Any] = field(default_factory=dict)
    added_table: bool = False
    rules: dict[str, dict[str, list[str]]] = field(default_factory=dict)
    permissions: bool = True
    systemd: bool = True
    pool: str = ""
    enrolled: bool = False

    @classmethod
    def load(cls, path: str) -> SetupRecord:
        """Read the record, which is empty if setup has not run. *Errors*: ConfigError."""
        record = cls(path)
        try:
            saved = migrations.complete_record(read_record(path))
            for name, default in record._values().items():
                value = saved.get(name, default)
                if not isinstance(value, type(default)):
                    raise ValueError(f"invalid '{name}'")
                setattr(record, name, value)
            if not all(map(_is_rule_table, record.rules.values())):
                raise ValueError("invalid 'rules'")
            if not all(isinstance(table, dict) for table in record.plugin_settings.values()):
                raise ValueError("invalid 'plugin_settings'")
            match record.node:
                case {"command": [_, *_], "state": str(), "environ": {"SOTBUS_CONFIG": str(), "SOT_COMM_HOME": str()}}:
                    pass
                case other if other:
                    raise ValueError("invalid 'node'")
        except (OSError, ValueError) as error:
            reason = error.strerror if isinstance(error, OSError) else error
            raise ConfigError(f"{path} cannot be used: {reason}", hint="delete it, then run 'sotbus setup'") from error
        return record

    def save(self) -> None:
        """Write the record. *Errors*: OSError."""
        documents.write(self.path, json.dumps({"version": RECORD_VERSION, **self._values()}, indent=2) + "\n")

    def _values(self) -> dict[str, Any]:
        return {name: value for name, value in asdict(self).items() if name != "path"}


def _is_rule_table(value: object) -> bool:
    return isinstance(value, dict) and all(isinstance(names, list) for names in value.values())
