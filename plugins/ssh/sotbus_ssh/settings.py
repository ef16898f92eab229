"""The plugin's settings, read from the table ``[plugin.ssh]`` of the config file."""

from __future__ import annotations

from dataclasses import dataclass

from sotbus.api import StreamSettings


@dataclass(frozen=True)
class SshSettings(StreamSettings):
    """The timing of connections and logins, in seconds.

    :param login_retry_s: the delay after a refused login. It doubles with each further one, up to eight times this. The
        default exceeds the periods over which fail2ban (10 min), pam_faillock (15 min) and sshguard (30 min) count.
    """

    login_retry_s: float = 35 * 60.0

    def __post_init__(self) -> None:
        super().__post_init__()
        if self.login_retry_s <= 0:
            raise ValueError(f"login_retry_s is {self.login_retry_s:g}; expected more than 0")
