"""One call of a hook: what the harness wrote to its standard input, and whose conversation it is."""

from __future__ import annotations

import os
import sys

from sotbus.comm.folder import write_whole
from sotbus.comm.session.self_file import row_leaf
from sotbus.lean_json import Decoder
from sotbus.machine import harnesses

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

    from sotbus.plugin.base_harness import BaseHarness

MAX_INPUT_BYTES = 16 << 20
"""The most that is read of a call's input; a tool's result may be long."""


class HookCall:
    """A call of one harness's hook.

    :param given: the object on its standard input; empty where that could not be read as one.
    :param data: its text.

    ``fields`` is that object under our names; ``is_ignored`` is true if the harness says that the call means nothing.
    ``environ`` names the conversation that the input names, which a harness does not always put into a hook's
    environment, or which has changed since it did.
    """

    __slots__ = ("_conversation", "_data", "_given", "environ", "fields", "harness", "is_ignored")

    def __init__(
        self, harness: BaseHarness, event: str, given: Mapping[str, Any], environ: Mapping[str, str], data: bytes = b""
    ) -> None:
        self.harness = harness
        self._given, self._data = given, data
        fields = harness.read_input(event, environ, given)
        self.is_ignored, self.fields = fields is None, fields or {}
        named, kind = harness.conversation(environ, given), harnesses.named(harness.name)
        self.environ = {**environ, kind.variable: named} if named and kind is not None else environ
        self._conversation = named or (kind.conversation(environ) if kind is not None else "")

    def restart(self) -> None:
        """Run this command again in this process's place, with the conversation in its environment.

        Where one process of a harness runs several conversations, this box's node believes only what a process was
        started with. Returns where that names the conversation, as it does after a restart.

        *Errors*: OSError.
        """
        if not harnesses.is_shared(self.harness.name) or self.environ == os.environ:
            return
        fd = _anonymous_file()
        write_whole(fd, self._data)
        os.lseek(fd, 0, os.SEEK_SET)
        os.dup2(fd, 0)
        os.execve(sys.executable, sys.orig_argv, self.environ)

    def text(self, field: str) -> str:
        """A field of the input, ``""`` where it is missing or no text."""
        value = self.fields.get(field)
        return value if isinstance(value, str) else ""

    @property
    def is_interactive(self) -> bool:
        """False for a run that no hook may keep from exiting."""
        return self.harness.is_interactive(self.environ, self._given)

    @property
    def folder(self) -> str:
        """The folder that the session began in, ``""`` where nothing says it. A tool call may work in another one."""
        return self.text("cwd")

    @property
    def key(self) -> str:
        """What tells this session's files in ``state/`` from others', as sot-comm's own hooks name them."""
        transcript = os.path.basename(self.text("transcript_path")).partition(".")[0]
        named = self._conversation or self.environ.get("SOT_WORKSPACE_ID") or transcript
        return row_leaf(named or str(os.getppid()))[:128]


def read_input(fd: int, note: Callable[[str], None]) -> tuple[Mapping[str, Any], bytes]:
    """The JSON object that a descriptor gives up to its end, and its text.

    :param note: takes the reason why the object is empty; the environment says enough for most events.
    """
    given: object = None
    data = b""
    try:
        while len(data) <= MAX_INPUT_BYTES and (more := os.read(fd, 1 << 20)):
            data += more
        if len(data) <= MAX_INPUT_BYTES:
            given = Decoder(parse_constant=float).decode(data.decode("utf-8", "surrogatepass"))
    except (OSError, ValueError, RecursionError) as error:
        note(f"cannot read the hook's input: {error}")
    else:
        if not isinstance(given, dict):
            note(f"the hook's input is not a JSON object of at most {MAX_INPUT_BYTES >> 20} MiB")
    return given if isinstance(given, dict) else {}, data


def _anonymous_file() -> int:
    """A descriptor of a new file without a name; in memory if possible, since the disk may be full."""
    try:
        return os.memfd_create("hook")
    except (AttributeError, OSError):  # conda's Python, macOS, Linux before 3.17
        import tempfile

        with tempfile.TemporaryFile() as file:
            return os.dup(file.fileno())
