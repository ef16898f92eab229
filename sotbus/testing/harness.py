"""A harness for tests: a program of a given name, whose free prompt is ``> `` and nothing typed."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence

from sotbus.plugin.protocols import HOOK_EVENTS, Harness, HarnessSession, Prompt, Screen


class FakeHarness:
    """One kind of session. A variable names the conversation, and a hook's input wins over it; a hook prints the text.

    :param name: its base name, and the program's.
    :param parkable: whether mail for a closed one may wait.
    :param one_process_each: whether one process is one conversation.
    :param live: what its files show.
    """

    PROMPT = "> "

    CONVERSATION = "FAKE_CONVERSATION"
    """The variable, and the key of a hook's input."""

    events: Mapping[str, str] = {f"on-{event}": event for event in HOOK_EVENTS}
    words = "read the mail"

    def __init__(
        self,
        name: str = "fake",
        *,
        parkable: bool = True,
        one_process_each: bool = True,
        live: Sequence[HarnessSession] = (),
    ) -> None:
        self.name = name
        self.parkable = parkable
        self.one_process_each = one_process_each
        self.live = live

    def __repr__(self) -> str:
        return f"<FakeHarness {self.name}>"

    def runs_in(self, argv: Sequence[str]) -> bool:
        return bool(argv) and os.path.basename(argv[0]) == self.name

    def prompt(self, screen: Screen) -> Prompt | None:
        """The line of the cursor behind ``PROMPT``."""
        if not 0 <= screen.row < len(screen.lines) or not screen.lines[screen.row].startswith(self.PROMPT.rstrip()):
            return None
        text = screen.lines[screen.row][len(self.PROMPT) :].rstrip()
        if screen.column != len(self.PROMPT) + len(text):
            return None
        return Prompt(text, screen.width - len(self.PROMPT) - 1)

    def is_free_prompt(self, screen: Screen) -> bool:
        return Harness.is_free_prompt(self, screen)

    def conversation(self, environ: Mapping[str, str], hook_input: Mapping[str, object]) -> str | None:
        named = hook_input.get(self.CONVERSATION) or environ.get(self.CONVERSATION)
        return named if isinstance(named, str) and named else None

    def sessions(self, environ: Mapping[str, str]) -> Sequence[HarnessSession]:
        return self.live if environ else ()

    def answer(self, event: str, text: str) -> str:
        return ascii(text) if text and event in ("start", "turn-end") else ""
