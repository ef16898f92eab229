"""The declaration of a TOML key, and the functions that validate values.

Each validator returns the value, or raises ValueError with a description of what was expected. Every command imports
this module, so it avoids slow imports.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, TypeVar

Value = TypeVar("Value")
Default = TypeVar("Default")


MAX_WAIT_S = 86400

MAX_SHOWN = 60
"""Maximum number of characters of an invalid value that an error message quotes."""

OWN = "own"

NAME_CHARACTERS = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789._-"
"""The characters allowed in a plugin's name (1 to 64 of them), which also appears in table headers and messages."""

WORD = NAME_CHARACTERS.replace(".", "")
"""The characters allowed in each dot-separated part of a node's name."""


class Key:
    """The declaration of one key: its validator (``read``), its description, and whether it is required.

    As a class attribute it is a descriptor, which gives the default until a value from the file is assigned.

    :param path: the table and the key, such as ``comm.home``. A top-level key has no table.
    """

    __slots__ = ("about", "attribute", "default", "name", "path", "read", "required", "table")

    def __init__(
        self, path: str, read: Callable[[Any], Any], about: str = "", *, default: object = None, required: bool = False
    ) -> None:
        self.path = path
        self.table, _, self.name = path.rpartition(".")
        self.attribute = self.name
        self.read = read
        self.about = about
        self.default = default
        self.required = required

    def __set_name__(self, _owner: type, attribute: str) -> None:
        self.attribute = attribute

    def __get__(self, instance: object | None, _owner: type) -> object:
        return self if instance is None else self.default


def setting(path: str, read: Callable[[Any], Value], default: Default, about: str) -> Value | Default:
    """Declare a config key as a class attribute.

    For type checkers, the attribute has the type that the validator ``read`` returns, or the type of ``default``.
    """
    declared: Any = Key(path, read, about, default=default)
    return declared  # type: ignore[no-any-return]


def text(value: Any) -> str:
    if isinstance(value, str):
        return value
    raise ValueError("a quoted string")


def public_keys(value: Any) -> dict[str, str]:
    if isinstance(value, dict) and all(isinstance(item, str) for item in value.values()):
        return value
    raise ValueError('a table of node names and public keys, both in quotes, such as { "bob.fs" = "KEY" }')


def node_names(value: Any) -> tuple[str, ...]:
    if isinstance(value, list) and all(isinstance(name, str) and is_dotted(name) for name in value):
        return tuple(value)
    raise ValueError('a list of node names in quotes, such as ["bob.laptop"]')


def plugin_names(value: Any) -> tuple[str, ...]:
    expected = 'a list of unique plugin names, such as ["filesystem"]'
    if not isinstance(value, list) or not all(isinstance(name, str) for name in value):
        raise ValueError(expected)
    for at, name in enumerate(value):
        if not 0 < len(name) <= 64 or name.strip(NAME_CHARACTERS):
            raise ValueError(f"{expected}; {name[:MAX_SHOWN]!r} must be 1 to 64 characters from A-Za-z0-9._-")
        if name in value[:at]:
            raise ValueError(f"{expected}; {name!r} is listed twice")
    return tuple(value)


def host(value: Any) -> str:
    from sotbus.machine.box import MAX_HOST_BYTES, host_problem

    if isinstance(value, str) and host_problem(value) is None:
        return value
    raise ValueError(
        f"a quoted host name of 1 to {MAX_HOST_BYTES} bytes, without slashes or control characters (box.host in "
        "'sotbus config show' on that box)"
    )


def own_folder(value: Any) -> bool:
    if value == OWN:
        return True
    raise ValueError(f'"{OWN}" (this box owns its comm folder on any file system); omit the key to decide by the mount')


def machine_id(value: Any) -> str:
    if isinstance(value, str) and len(value) == 32 and all(c in "0123456789abcdef" for c in value):
        return value
    raise ValueError("32 lower-case hex digits in quotes")


def absolute_path(value: Any) -> str:
    if isinstance(value, str) and value and "\0" not in value:
        path = os.path.expanduser(value)
        if os.path.isabs(path):
            return path
    raise ValueError('an absolute path (or one that starts with "~") in quotes')


def mount_name(value: Any) -> str:
    if isinstance(value, str) and value.isprintable() and all(value.partition(" ")) and value == value.strip():
        return value
    raise ValueError(
        "a mount's type and source in quotes, such as \"lustre 10.0.0.1@tcp:/home\" ('sotbus doctor --probe --peer' "
        "prints it)"
    )


def user(value: Any) -> str | int:
    if (isinstance(value, str) and value) or (type(value) is int and 0 <= value < 2**32):
        return value
    raise ValueError("a user name in quotes, or a uid")


def is_dotted(name: str) -> bool:
    """Return whether text consists of dot-separated words of ``WORD`` characters, as a node's name does."""
    return all(word and not word.strip(WORD) for word in name.split("."))


def node_user(value: Any) -> str:
    if isinstance(value, str) and is_dotted(value):
        return value
    raise ValueError("a user name in quotes: characters from A-Za-z0-9_-, optionally separated by dots")


def flag(value: Any) -> bool:
    if type(value) is bool:
        return value
    raise ValueError("true or false")


def tcp_address(value: Any) -> tuple[str, int]:
    """Parse ``IP:port``. An IPv6 address must be in brackets."""
    expected = 'an address and a port in quotes, such as "127.0.0.1:8765" or "[::1]:8765"'
    from ipaddress import ip_address

    host, colon, port = value.rpartition(":") if isinstance(value, str) else ("", "", "")
    if not (colon and port.isascii() and port.isdigit() and 0 < int(port[:6]) < 2**16):
        raise ValueError(expected)
    is_ipv6 = host.startswith("[") and host.endswith("]")
    try:
        found = ip_address(host[1:-1] if is_ipv6 else host)
    except ValueError:
        raise ValueError(expected) from None
    if (found.version == 6) != is_ipv6:
        raise ValueError(expected)
    return str(found), int(port)


def seconds(value: Any) -> float:
    if type(value) in (int, float) and 0 < value <= MAX_WAIT_S:
        return float(value)
    raise ValueError(f"a number of seconds above 0, at most {MAX_WAIT_S}")


def number(value: Any) -> int:
    if type(value) is int and 0 < value <= 10**6:
        return value
    raise ValueError("an integer from 1 to 1000000")


def count(value: Any) -> int:
    if type(value) is int and 0 <= value <= 10**6:
        return value
    raise ValueError("an integer from 0 to 1000000")


def inbox_address(value: Any) -> str:
    """Validate the address of the person's inbox: a name, with ``@NODE`` if the inbox is on another node."""
    if isinstance(value, str):
        name, at, node = value.partition("@")
        if name and not name.strip(WORD) and (not at or is_dotted(node)):
            return value
    raise ValueError('a name in quotes, such as "human", or another node\'s inbox, such as "human@laptop"')


def number_of_bytes(value: Any) -> int:
    if type(value) is int and 0 < value <= 2**30:
        return value
    raise ValueError("a whole number of bytes from 1 to 1073741824")
