"""What the plugin needs to know about hermes beyond its plugin interface (as of 0.19.0)."""

from __future__ import annotations

import os
import sqlite3
import sys
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from itertools import pairwise
from pathlib import Path
from typing import Any

SERVER_COMMANDS = {"gateway", "acp", "dashboard", "serve", "cron"}
SERVER_SCRIPTS = {"hermes-acp", "acp_adapter", "gateway", "tui_gateway"}

OWN_PROMPTS = ("[IMPORTANT: Background", "[IMPORTANT: Watch", "[ASYNC DELEGATION", "[Continuing toward")
"""How the prompts begin that hermes queues by itself, for a background process, a delegate or a standing goal."""

NAMING_COMMANDS = {"/title", "/new", "/reset", "/branch", "/fork"}
"""The commands whose argument becomes the conversation's title."""

LINEAGE = """
WITH RECURSIVE lineage(id, depth) AS (
    VALUES (?, 0)
    UNION ALL
    SELECT parent.id, depth + 1 FROM lineage
    JOIN sessions child ON child.id = lineage.id
    JOIN sessions parent ON parent.id = child.parent_session_id
    WHERE parent.end_reason = 'compression' AND NOT instr(coalesce(child.model_config, ''), '"_branched_from"')
        AND depth < 1000
)
SELECT id FROM lineage ORDER BY depth DESC LIMIT 1
"""


class HermesTerminal:
    """hermes's classic terminal. No hook reports its start, ``/resume``, ``/branch``, or a turn that fails."""

    def __init__(self, cli: Any) -> None:
        self._cli = cli

    @classmethod
    def of(cls, ctx: Any) -> HermesTerminal | None:
        """The terminal, once it runs. Other kinds of process never have one."""
        cli = getattr(getattr(ctx, "_manager", None), "_cli_ref", None)
        return (
            cls(cli) if all(hasattr(cli, name) for name in ("session_id", "_agent_running", "_pending_input")) else None
        )

    @property
    def session_id(self) -> str:
        return str(self._cli.session_id)

    @property
    def compressions(self) -> int:
        compressor = getattr(getattr(self._cli, "agent", None), "context_compressor", None)
        return getattr(compressor, "compression_count", 0)

    @property
    def is_idle(self) -> bool:
        return self._cli._pending_input.empty() and not self._cli._agent_running

    @property
    def was_interrupted(self) -> bool:
        return getattr(self._cli, "_last_turn_interrupted", False) is True

    def report_titles(self, report: Callable[[str], None]) -> None:
        """Call ``report`` after each command with which the user sets a title.

        hermes has no hook for commands, and stores the titles that it generates in the same way.
        """
        process_command = getattr(self._cli, "process_command", None)
        if process_command is None:
            return

        def process_and_report(command: str, *more: object, **named: object) -> object:
            result = process_command(command, *more, **named)
            with suppress(Exception):  # the command has worked
                word, *title = command.split()
                if word.lower() in NAMING_COMMANDS and title and self._read_title() == " ".join(title):
                    report(" ".join(title))
            return result

        self._cli.process_command = process_and_report

    def _read_title(self) -> object:
        """Return the title. Before the first prompt it is not in the database."""
        return self._cli._pending_title or self._cli._session_db.get_session_title(self.session_id)

    def submit(self, text: str) -> None:
        """Queue a prompt. Unlike ``ctx.inject_message``, this cannot interrupt a turn that has just started."""
        self._cli._pending_input.put(text)

    def show(self, line: str) -> None:
        """Print a line for the person, above the input area."""
        with suppress(AttributeError, KeyError):
            sys.modules[type(self._cli).__module__]._cprint(line)


def is_server(argv: Sequence[str]) -> bool:
    """Whether this process is known to run many conversations. One that is missed offers tools that refuse."""
    if "acp_adapter.entry" in sys.modules:  # under an inline launcher, argv[0] is only "-c"
        return True
    operands = (word for before, word in pairwise(argv) if not word.startswith("-") and not before.startswith("-"))
    return bool(SERVER_SCRIPTS & set(Path(argv[0]).parts[-2:])) or next(operands, "") in SERVER_COMMANDS


def is_one_shot(argv: Sequence[str]) -> bool:
    return any(word.startswith(("-z", "--oneshot")) for word in argv[1:])


def is_batch(argv: Sequence[str]) -> bool:
    """Whether this process answers one prompt and exits."""
    is_query = "chat" in argv and any(word.startswith(("-q", "-Qq", "--query", "--image")) for word in argv)
    return is_query or is_one_shot(argv)


def is_review() -> bool:
    """Whether the caller is hermes's own review of a conversation, which borrows the conversation's ID.

    hermes keeps this in a context variable. Newer versions run each hook on a new thread, with a copy of the context.
    """
    module = sys.modules.get("tools.skill_provenance")
    return bool(module and module.is_background_review())


def is_interrupted() -> bool:
    """Whether the user has interrupted the tool call that this thread runs."""
    module = sys.modules.get("tools.interrupt")
    return bool(module and module.is_interrupted())


def project_folder() -> str:
    """Where the tools run; with ``--worktree`` that is not the process's folder."""
    folder = os.environ.get("TERMINAL_CWD", "")
    with suppress(OSError):
        return os.path.abspath(folder if os.path.isdir(folder) else os.curdir)
    return ""


def conversation_of(session_id: str, database: Path) -> str:
    """The ID that a conversation had at first. Compression can continue it under a new one."""
    with (
        suppress(sqlite3.Error),
        closing(sqlite3.connect(f"{database.as_uri()}?mode=ro", uri=True, timeout=0.5)) as connection,
    ):
        return str(connection.execute(LINEAGE, (session_id,)).fetchone()[0])
    return session_id
