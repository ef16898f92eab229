"""A node's name: what is said where the operating system's user name cannot be a part of it, or the hub is this box."""

from __future__ import annotations

import os
import pwd
from types import SimpleNamespace

import pytest

from sotbus.cli import commands, keys
from sotbus.config.loader import Config
from sotbus.config.node_name import NO_CONFIG, own_user
from sotbus.errors import ConfigError
from sotbus.node.preflight import Severity, check


def named(monkeypatch: pytest.MonkeyPatch, name: str | None) -> None:
    """Have the system give this user a name, or none."""

    def getpwuid(uid: int) -> SimpleNamespace:
        if name is None:
            raise KeyError(f"getpwuid(): uid not found: {uid}")
        return SimpleNamespace(pw_name=name)

    monkeypatch.setattr(pwd, "getpwuid", getpwuid)


@pytest.mark.parametrize(
    ("name", "proposal"),
    [
        ("CORP\\jane", "jane"),
        ("jane@corp", "jane"),
        ("a b", "a_b"),
        ("zoë", "zo_"),
        ("a.", "a_"),
        (None, f"user{os.geteuid()}"),
    ],
)
def test_an_invalid_user_name_is_rejected_with_a_hint(
    monkeypatch: pytest.MonkeyPatch, name: str | None, proposal: str
) -> None:
    named(monkeypatch, name)
    with pytest.raises(ConfigError) as caught:
        own_user(Config(), "vm")
    assert caught.value.hint == f'set user = "{proposal}" under [node] in {NO_CONFIG}'
    config = Config()
    config.node_user = proposal
    assert own_user(config, "vm") == proposal


@pytest.mark.parametrize("name", ["jane", "jane.doe", "j-d_1"])
def test_a_valid_user_name_is_accepted(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    named(monkeypatch, name)
    assert own_user(Config(), "vm") == name


def test_a_hub_that_is_this_box_by_its_full_name_is_refused() -> None:
    config = Config()
    config.node_user = "ann"
    for hub in (None, "vm", "VM", "other.example.com", "other"):
        config.hub = hub
        assert own_user(config, "vm") == "ann"
    config.hub = "Vm.example.com"
    with pytest.raises(ConfigError, match="this box's fully qualified name") as caught:
        own_user(config, "vm")
    assert caught.value.hint == 'set hub = "vm" under [topology] in the config of every box'


def test_serve_check_and_keys_report_the_error_before_creating_anything(
    monkeypatch: pytest.MonkeyPatch, tmp_path: os.PathLike[str]
) -> None:
    named(monkeypatch, "CORP\\jane")
    environ = {"HOME": str(tmp_path), "SOT_SELF_HOST": "vm"}
    [line] = check(environ, None)
    assert (line.name, line.level) == ("config", Severity.FAULT)
    assert "cannot be used in a node name" in line.text
    for name in [name for name in os.environ if name.startswith(("SOT", "XDG"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    with pytest.raises(ConfigError, match="cannot be used in a node name"):
        keys.run_keys(commands.parse(["keys", "new"]))
    assert os.listdir(tmp_path) == []
