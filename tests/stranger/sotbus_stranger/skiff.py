"""A coding agent of somebody else, whose one daemon runs all conversations and keeps no file of them."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence

from sotbus.api import HarnessSession, Installer, Prompt, Screen


class SkiffInstaller(Installer):
    """skiff runs the commands in ``~/.skiff/hooks.json``. It starts a turn when the one for ``idle`` exits with 2."""

    def files(self) -> Mapping[str, str]:
        hooks = {own: self.hook_command(event) for own, event in {**Skiff.events, "idle": "wait"}.items()}
        return {f"{self.home}/.skiff/hooks.json": json.dumps(hooks)}


class Skiff:
    """The program ``skiff``. It names the conversation in ``SKIFF_CHAT``, and in a hook's input as ``chat.id``."""

    name = "skiff"
    parkable = True
    one_process_each = False
    events: Mapping[str, str] = {"chat.open": "start", "turn.done": "turn-end", "chat.close": "end"}
    words = "call the tool mail_read"

    def runs_in(self, argv: Sequence[str]) -> bool:
        return bool(argv) and os.path.basename(argv[0]) == self.name

    def prompt(self, screen: Screen) -> Prompt | None:
        """Never: its terminal is only a client of the daemon."""
        return None

    def conversation(self, environ: Mapping[str, str], hook_input: Mapping[str, object]) -> str | None:
        chat = hook_input.get("chat")
        named = chat.get("id") if isinstance(chat, dict) else environ.get("SKIFF_CHAT")
        return named if isinstance(named, str) and named else None

    def read_input(
        self, event: str, environ: Mapping[str, str], hook_input: Mapping[str, object]
    ) -> Mapping[str, object]:
        return {"cwd": hook_input.get("workspace")}

    def installer(self, environ: Mapping[str, str]) -> Installer:
        return SkiffInstaller(self.name, "Skiff", environ)

    def sessions(self, environ: Mapping[str, str]) -> Sequence[HarnessSession]:
        return ()

    def answer(self, event: str, text: str) -> str:
        return json.dumps({"continue_with": text}) if text and event == "turn-end" else ""
