"""The user part of this node's name, such as ``alice`` in ``alice.vm``."""

from __future__ import annotations

import os
import pwd
from typing import TYPE_CHECKING

from sotbus.config.key import WORD, is_dotted
from sotbus.config.table import quoted
from sotbus.errors import ConfigError

if TYPE_CHECKING:
    from sotbus.config.loader import Config


NO_CONFIG = "the config, which 'sotbus init' creates"


def check_hub(config: Config, host: str) -> None:
    """Check that the configured hub is not this box's own host name with a domain appended. *Errors*: ConfigError.

    sotbus compares the hub's name with the short host name. With ``vm.example.org`` as the hub, the box ``vm`` would
    therefore not recognize that it is the hub itself.
    """
    hub = config.hub or ""
    if "." in hub and "." not in host and hub.partition(".")[0].lower() == host.lower():
        raise ConfigError(
            f"the configured hub {quoted(hub)} is this box's fully qualified name, but it must match box.host, "
            f"which is {quoted(host)}",
            hint=f'set hub = "{host}" under [topology] in the config of every box',
        )


def own_user(config: Config, host: str) -> str:
    """Return the user part of this node's name: the ``node.user`` setting, or else the login name.

    This applies only if no plugin supplies the node's identity.

    :param host: this box's declared host name.

    *Errors*: ConfigError if the user has no name or one that is invalid in a node name, or if :func:`check_hub` fails.
    """
    check_hub(config, host)
    if config.node_user is not None:
        return config.node_user
    uid = os.geteuid()
    try:
        name = pwd.getpwuid(uid).pw_name
    except KeyError:
        raise _unnamed(
            f"uid {uid} has no user name on this box, so the node cannot be named", f"user{uid}", config
        ) from None
    if not is_dotted(name):
        plain = name.rpartition("\\")[2].partition("@")[0]
        plain = "".join(c if c in WORD else "_" for c in plain)
        raise _unnamed(f"the user name {quoted(name)} cannot be used in a node name", plain or f"user{uid}", config)
    return name


def _unnamed(problem: str, proposal: str, config: Config) -> ConfigError:
    return ConfigError(
        f"{problem}; expected characters from A-Za-z0-9_-, optionally separated by dots",
        hint=f'set user = "{proposal}" under [node] in {config.path or NO_CONFIG}',
    )
