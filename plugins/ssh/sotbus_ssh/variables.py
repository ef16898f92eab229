"""The environment variables that ssh reads when it logs in without a prompt."""

from __future__ import annotations

import glob
import os
import pwd
import re
import shlex
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

PROXIES = ("http_proxy", "https_proxy", "all_proxy", "no_proxy")

FIXED = (
    *("SSH_AUTH_SOCK", "SSH_SK_PROVIDER", "SSH_SK_HELPER", "SSH_PKCS11_HELPER"),  # agents, security keys, smart cards
    *("KRB5CCNAME", "KRB5_CONFIG", "KRB5_CLIENT_KTNAME", "GSS_MECH_CONFIG"),
    *("OPENSSL_CONF", "OPENSSL_CONF_INCLUDE", "OPENSSL_MODULES", "OPENSSL_ENGINES"),
    *("LOCALDOMAIN", "RES_OPTIONS", "HOSTALIASES"),  # resolver(5), hostname(7)
    *("SHELL", *PROXIES, *map(str.upper, PROXIES)),  # ProxyCommand and Match exec
)
"""The variables of ssh, its libraries and common proxy commands. Those of prompts, terminals and X11 are left out."""

OWN = {"HOME", "USER", "LOGNAME", "PATH", "PWD"}
"""The variables that the node has in any case."""

UNUSED = {"remotecommand", "localcommand"}
"""The keywords whose commands never run for a link."""

SYSTEM_CONFIG = Path("/etc/ssh/ssh_config")

_LINE = re.compile(r"^\s*(\w+)[\s=]+(.*)", re.MULTILINE)

_VARIABLE = re.compile(r"\$\{?([A-Za-z_]\w*)", re.ASCII)


def needed() -> list[str]:
    """Return the fixed variables, and those that the user's and the system's ssh config mention."""
    configs = [SYSTEM_CONFIG]
    with suppress(KeyError):  # ssh ignores $HOME
        configs.append(Path(pwd.getpwuid(os.getuid()).pw_dir, ".ssh/config"))
    named = {name for config in configs for name in _mentioned(config, config.parent, set())}
    return [*FIXED, *sorted(named - OWN - set(FIXED))]


def _mentioned(config: Path, base: Path, seen: set[str]) -> Iterator[str]:
    """Yield each ``$NAME`` and ``${NAME}`` of a config, and of the files that it includes relative to ``base``."""
    if (real := os.path.realpath(config)) in seen or not os.path.isfile(real):
        return
    seen.add(real)
    with suppress(OSError):
        for keyword, value in _LINE.findall(config.read_text(errors="replace")):
            if keyword.lower() not in UNUSED:
                yield from _VARIABLE.findall(value)
            if keyword.lower() == "include":
                for path in _included(value, base):
                    yield from _mentioned(Path(path), base, seen)


def _included(value: str, base: Path) -> list[str]:
    try:
        patterns = [os.path.expanduser(os.path.expandvars(word)) for word in shlex.split(value, comments=True)]
    except ValueError:  # ssh reports the unclosed quote
        return []
    return [path for pattern in patterns for path in glob.glob(os.path.join(glob.escape(str(base)), pattern))]
