"""Conversion of a plugin's table, ``[plugin.NAME]``, to an instance of the plugin's settings type."""

from __future__ import annotations

import dataclasses
import math
import types
import typing
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from sotbus.config.key import Key, flag, text
from sotbus.config.schema import PLUGIN
from sotbus.config.table import TableReader, expected_value, plugin_header

Made = TypeVar("Made")


def _integer(value: object) -> int:
    if type(value) is int:
        return value
    raise ValueError("an integer")


def _number(value: object) -> float:
    """Validate a finite number that fits a float. TOML allows ``inf`` and ``nan``, but no setting needs them."""
    if (type(value) is int and abs(value) < 2**1023) or (type(value) is float and math.isfinite(value)):
        return float(value)
    raise ValueError("a number")


def _strings(value: object) -> list[str]:
    if isinstance(value, list) and all(isinstance(item, str) for item in value):
        return value
    raise ValueError("a list of quoted strings")


_READERS: Mapping[object, Callable[[Any], object]] = {
    str: text,
    int: _integer,
    float: _number,
    bool: flag,
    list[str]: _strings,
    tuple[str, ...]: lambda value: tuple(_strings(value)),
}
"""The validator for each supported field type."""


def typed_table(reader: TableReader, name: str, table: Mapping[str, object], cls: type[Made]) -> Made | None:
    """Convert a plugin's config table to an instance of ``cls``. Return None if the table is invalid.

    :param reader: records each problem that is found.
    :param name: the plugin's name.
    :param table: the raw table, ``config.plugin_tables[name]``; empty if the plugin has none.
    :param cls: a frozen dataclass. The allowed field types are ``str``, ``int``, ``float``, ``bool``, ``list[str]`` and
        ``tuple[str, ...]``, each optionally with ``| None``. A field without a default is required. The class's
        ``__post_init__`` may raise ValueError to report a problem.

    *Errors*: :class:`TypeError` if ``cls`` is not such a dataclass, which is a bug in the plugin.
    """
    header = plugin_header(name)
    before = len(reader.problems)
    values = reader.table((PLUGIN, name), header, table, _keys(cls))
    if len(reader.problems) == before:
        try:
            return cls(**values)
        except ValueError as error:
            reader.wrong((PLUGIN, name), f"{header} {error}")
    return None


def missing_keys(table: Mapping[str, object], cls: type[Any]) -> dict[str, str]:
    """Return the required settings that a plugin's table lacks, each with a description of its values.

    Return none if ``cls`` is invalid, which :func:`typed_table` reports.
    """
    try:
        keys = _keys(cls)
    except (TypeError, NameError):
        return {}
    return {name: expected_value(key) for name, key in keys.items() if key.required and name not in table}


def _keys(cls: type[Any]) -> dict[str, Key]:
    """Return a key for each field of a dataclass. *Errors*: TypeError."""
    if not dataclasses.is_dataclass(cls):
        raise TypeError(f"{cls.__qualname__} is not a dataclass, so it cannot be a plugin's settings")
    hints = typing.get_type_hints(cls)
    keys: dict[str, Key] = {}
    for field in dataclasses.fields(cls):
        if not field.init:
            continue
        hint = hints[field.name]
        union = typing.get_origin(hint) in (typing.Union, types.UnionType)
        kinds = [kind for kind in (typing.get_args(hint) if union else (hint,)) if kind is not types.NoneType]
        if not kinds or any(kind not in _READERS for kind in kinds):
            raise TypeError(
                f"{cls.__qualname__}.{field.name} is {hint}; a plugin setting must be str, int, float, bool, "
                "list[str], tuple[str, ...], or one of these | None"
            )
        required = field.default is dataclasses.MISSING and field.default_factory is dataclasses.MISSING
        keys[field.name] = Key(field.name, _any_of([_READERS[kind] for kind in kinds]), required=required)
    return keys


def _any_of(readers: list[Callable[[Any], object]]) -> Callable[[Any], object]:
    """Combine validators into a single validator, which returns the result of the first that accepts the value."""

    def read(value: object) -> object:
        expected = []
        for reader in readers:
            try:
                return reader(value)
            except ValueError as error:
                expected.append(str(error))
        raise ValueError(" or ".join(expected))

    return read
