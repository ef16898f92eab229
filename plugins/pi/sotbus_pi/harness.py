"""Pi, as of 1.10: each of its processes runs one conversation at a time."""

from __future__ import annotations

from sotbus.api import BaseHarness

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.api import Installer


class Pi(BaseHarness):
    """See :class:`sotbus.api.Harness`."""

    name = "pi"
    programs = ("pi", "pi-rpc")
    packages = ("pi-coding-agent",)
    variables = ("PI_SESSION_ID",)
    identity_variables = ("AI_AGENT", "PI_CODING_AGENT", "PI_SESSION_FILE")
    settings_variables = ("PI_CODING_AGENT_DIR",)
    ends_every_turn = True

    def installer(self, environ: Mapping[str, str]) -> Installer:
        from sotbus_pi.installer import PiInstaller

        return PiInstaller(self.name, "Pi", environ)


def make() -> Pi:
    return Pi()
