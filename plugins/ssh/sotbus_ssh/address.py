"""The address of a peer that is reached over ssh."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from urllib.parse import quote, unquote

from sotbus.api import sotbus_over_ssh

SCHEME = "ssh"

FORM = "ssh:[USER@]HOST, or ssh:[USER@]HOST?command=PATH"

COMMAND = "?command="

HOP_OPTIONS = ("-v",)
"""The options with which the ssh within a login pool logs the phase that it reaches."""


@dataclass(frozen=True)
class SshAddress:
    """An ssh destination, and the command that starts sotbus there.

    :param command: split into words as a shell would; ``""`` to look for sotbus. It is percent-encoded in an address.
    """

    destination: str
    command: str = ""

    @classmethod
    def parse(cls, address: str) -> SshAddress:
        """Parse and validate an address. No I/O. *Errors*: ValueError with the expected form."""
        destination, _, command = address.removeprefix(f"{SCHEME}:").partition(COMMAND)
        parsed = cls(f"{SCHEME}:{destination}" if destination.startswith("//") else destination, unquote(command))
        try:
            parsed.command_line("host")
        except ValueError:
            raise ValueError(FORM) from None
        return parsed

    def __str__(self) -> str:
        destination = (
            self.destination if self.destination.startswith(f"{SCHEME}://") else f"{SCHEME}:{self.destination}"
        )
        return destination + (COMMAND + quote(self.command, safe="/~=@:,+") if self.command else "")

    def command_line(self, host: str, options: Sequence[str] = ()) -> list[str]:
        """Return the ssh command whose standard input and output lead to this plugin in the node on ``host``.

        *Errors*: ValueError.
        """
        bridge = ["bridge", "--transport", SCHEME]
        return sotbus_over_ssh(self.destination, host, bridge, shlex.split(self.command), options, HOP_OPTIONS)
