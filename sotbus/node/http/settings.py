"""Validates the ``[http]`` settings, without importing the web server."""

from __future__ import annotations

import os
import stat
from importlib.util import find_spec
from typing import TYPE_CHECKING

from sotbus.errors import ConfigError
from sotbus.machine import system
from sotbus.machine.files import read_to_end
from sotbus.machine.installation import install_hint
from sotbus.machine.text import decode_text

if TYPE_CHECKING:
    from sotbus.config.loader import Config

PACKAGES = ("hypercorn", "starlette", "prometheus_client")


def check_http(config: Config) -> str:
    """Validate the HTTP settings, and return the listening addresses as text (or ``off``). *Errors*: ConfigError."""
    listen = config.http_listen
    places = ["http.sock"] * config.http_socket + ([f"{listen[0]} port {listen[1]}"] if listen else [])
    if not places:
        return "off"
    for package in PACKAGES:
        if find_spec(package) is None:
            raise ConfigError(f"[http] in the config requires the package {package}", hint=install_hint("http"))
    if config.http_token_file is not None:
        read_token(config.http_token_file)
    elif listen is not None and not is_loopback(listen[0]):
        raise ConfigError(
            f"listening on {listen[0]} requires a token, because other machines can connect",
            hint="set [http] token_file in the config",
        )
    elif listen is not None and not system.KNOWS_TCP_OWNER:
        raise ConfigError(
            f"listening on {listen[0]} requires a token, because this system does not tell which user connects",
            hint="set [http] token_file in the config",
        )
    return ", ".join(places)


TOKEN_CHARACTERS = 1024
"""Maximum number of characters that are used from a token file."""


def read_token(path: str) -> str:
    """Read the token from a file, which must not be accessible to other users. *Errors*: ConfigError."""
    try:
        with open(path, "rb") as file:
            mode = os.fstat(file.fileno()).st_mode
            token = decode_text(read_to_end(file.fileno(), path))[:TOKEN_CHARACTERS].strip()
    except (OSError, ValueError) as error:
        why = error.strerror if isinstance(error, OSError) else str(error)
        raise ConfigError(f"cannot read the token file {path}: {why}") from error
    if stat.S_IMODE(mode) & 0o077:
        raise ConfigError(f"the token file {path} is accessible to other users", hint=f"run 'chmod 600 {path}'")
    if not token.isascii():
        raise ConfigError(f"the token in {path} is not ASCII")
    if len(token) < 16:
        raise ConfigError(f"the token in {path} must have at least 16 characters")
    return token


def is_loopback(host: str) -> bool:
    """Return whether an IP address is a loopback address."""
    from ipaddress import ip_address

    return ip_address(host).is_loopback
