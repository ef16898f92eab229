"""How sotbus recognises hermes (as of 0.19.0). Its classic terminal runs one conversation at a time."""

from __future__ import annotations

from sotbus.api import BaseHarness

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from sotbus.api import Installer


class Hermes(BaseHarness):
    """See :class:`sotbus.api.Harness`.

    It has no ``variables``: every tool shell restores the first one's ``HERMES_SESSION_ID``, so that is often wrong.
    """

    name = "hermes"
    programs = (
        *("hermes", "hermes-acp", "hermes_cli.main"),
        *("acp_adapter", "acp_adapter.entry", "tui_gateway.entry", "tui_gateway.compute_host"),
    )
    ends_every_turn = reports_exit = True
    identity_variables = ("HERMES_SESSION_ID",)
    settings_variables = ("HERMES_HOME",)
    words = "read it with the tool sotbus_inbox if available, otherwise run sotbus poll"
    usage = (
        "Write with the tool sotbus_send (expect: 10m if you need an answer). "
        "Read mail with sotbus_inbox; answer with sotbus_reply. sotbus_list shows names. Without these tools, run "
        "sotbus send, poll, reply and recipients."
    )

    def resume_arguments(self, conversation: str, given: Sequence[str], prompt: str, transcript: str) -> Sequence[str]:
        """Its terminal takes no prompt from the command line."""
        return ["--resume", conversation, *given]

    def installer(self, environ: Mapping[str, str]) -> Installer:
        from sotbus_hermes.installer import HermesInstaller

        return HermesInstaller(self.name, "hermes", environ)


def make() -> Hermes:
    return Hermes()
