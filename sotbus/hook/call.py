"""One call of a hook: what the harness wrote to its standard input, and whose conversation it is."""

from __future__ import annotations

import os
import sys

from sotbus.comm.folder import write_whole
from sotbus.comm.session.conversation import NAMED_BY, VARIABLES
from sotbus.comm.session.self_file import row_leaf
from sotbus.lean_json import Decoder
from sotbus.machine.processes import ancestry, arguments_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

MAX_INPUT_BYTES = 16 << 20
"""The most that is read of a call's input; a tool's result may be long."""


PROJECT_VARIABLE = "CLAUDE_PROJECT_DIR"
"""Names the folder that the session began in, where the harness says so."""


MODES = {"exec": False, "e": False, "review": False, "resume": True, "fork": True, "--": True}
"""Whether Codex is interactive, by the first of these words in its command line."""

NAMING = ("-C", "--cd", "--add-dir", "-p", "--profile")
"""Options of Codex whose value the user chooses, and could look like a subcommand."""


class HookCall:
    """A call of one harness's hook.

    :param given: the object on its standard input; empty where that could not be read as one.
    :param data: its text.

    ``environ`` names the conversation that the input names, which a harness does not always put into a hook's
    environment, or which has changed since it did.
    """

    __slots__ = ("_data", "environ", "given", "harness")

    def __init__(self, harness: str, given: Mapping[str, Any], environ: Mapping[str, str], data: bytes = b"") -> None:
        self.harness = harness
        self.given = given
        self._data = data
        named, variable = self.text("session_id"), NAMED_BY.get(harness)
        self.environ = {**environ, variable: named} if named and variable else environ

    @classmethod
    def read(cls, harness: str, fd: int, environ: Mapping[str, str], note: Callable[[str], None]) -> HookCall:
        """The call whose input a descriptor gives, up to its end.

        :param note: takes the reason why the input is passed over; the environment says enough for most events.
        """
        given: object = None
        data = b""
        try:
            while len(data) <= MAX_INPUT_BYTES and (more := os.read(fd, 1 << 20)):
                data += more
            if len(data) <= MAX_INPUT_BYTES:
                given = Decoder(parse_constant=float).decode(data.decode("utf-8", "surrogatepass"))
        except (OSError, ValueError, RecursionError) as error:
            note(f"the input of the hook cannot be read: {error}")
        else:
            if not isinstance(given, dict):
                note(f"the input of the hook is no JSON object of at most {MAX_INPUT_BYTES >> 20} MiB")
        return cls(harness, given if isinstance(given, dict) else {}, environ, data)

    def restart(self) -> None:
        """Run this command again in this process's place, with the conversation in its environment.

        Where one process of a harness runs several conversations, this box's node believes only what a process was
        started with, and Codex gives its hooks no such variable. Returns where it did, and after a restart.

        *Errors*: OSError.
        """
        if self.environ is os.environ or self.harness not in VARIABLES or self.environ == os.environ:
            return
        fd = _anonymous_file()
        write_whole(fd, self._data)
        os.lseek(fd, 0, os.SEEK_SET)
        os.dup2(fd, 0)
        os.execve(sys.executable, sys.orig_argv, self.environ)

    def text(self, field: str) -> str:
        """A field of the input, ``""`` where it is missing or no text."""
        value = self.given.get(field)
        return value if isinstance(value, str) else ""

    @property
    def is_interactive(self) -> bool:
        """False for ``claude -p``, the Agent SDK and ``codex exec|review``, which no hook may keep from exiting."""
        if self.harness == "codex":
            words = _harness_arguments()
            modes = (MODES[word] for at, word in enumerate(words) if word in MODES and words[at - 1] not in NAMING)
            return next(modes, True)
        if self.harness != "claude":  # other harnesses may have inherited these variables
            return True
        entry_point = self.environ.get("CLAUDE_CODE_ENTRYPOINT", "")
        return self.environ.get("CLAUDE_CODE_SESSION_ATTENDED") != "0" and not entry_point.startswith("sdk-")

    @property
    def folder(self) -> str:
        """The folder that the session began in, ``""`` where nothing says it. A tool call may work in another one."""
        named = self.environ.get(PROJECT_VARIABLE) if self.harness == "claude" else ""  # others may have inherited it
        return named or self.text("cwd")

    @property
    def key(self) -> str:
        """What tells this session's files in ``state/`` from others', as sot-comm's own hooks name them."""
        transcript = os.path.basename(self.text("transcript_path")).partition(".")[0]
        named = self.environ.get(NAMED_BY.get(self.harness, "")) or self.environ.get("SOT_WORKSPACE_ID") or transcript
        return row_leaf(named or str(os.getppid()))[:128]


def _anonymous_file() -> int:
    """A descriptor of a new file without a name; in memory if possible, since the disk may be full."""
    try:
        return os.memfd_create("hook")
    except (AttributeError, OSError):  # conda's Python, macOS, Linux before 3.17
        import tempfile

        with tempfile.TemporaryFile() as file:
            return os.dup(file.fileno())


def _harness_arguments() -> list[str]:
    """The command line of the harness that runs this hook."""
    try:
        return arguments_of(ancestry(os.getpid()).layers()[0].pid)
    except (IndexError, OSError):
        return []
