"""One call of an agent's hook: its input, its time limit and its error log.

The agent program waits for its hooks, so a hook that takes too long exits with status 0 to let the turn continue. A
timer thread ends the process, because the main thread may be stuck in a call to a hung file system.

Errors go to standard error and to ``state/hooks.log`` in the comm folder (``~/.sot-comm``). Hooks need their own log
file because there may be no node to log for them, and agent programs hide a hook's standard error.
"""

from __future__ import annotations

import json
import os
import sys
import threading
import time
from typing import TYPE_CHECKING, Any

from sotbus.client.session.self_file import row_leaf
from sotbus.folder.folder import make_folders, write_whole
from sotbus.plugin.defaults import harnesses, shared_files
from sotbus.wire.message import shown, stamp

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from sotbus.folder.folder import Folder
    from sotbus.plugin.base_harness import BaseHarness


LOG_NAME = "hooks.log"

MAX_LOG_BYTES = 256 << 10
"""Size above which the log file is emptied before the next write."""

MAX_INPUT_BYTES = 16 << 20
"""Maximum size of a hook's input. It is large because the input may contain a tool's result."""


class HookLog:
    """The error log of one hook call. Call the object to log a line; doing so never raises.

    Lines are written to ``state/hooks.log`` only after ``folder`` has been set to the comm folder.

    :param title: the names of the event and the agent program, which prefix each line in the file.
    """

    def __init__(self, title: str) -> None:
        self._title = title
        self.folder: Folder | None = None
        self.prints = True
        """Whether to write log lines to standard error too.

        False for the background ``wait`` hook, because its standard error is shown to the agent that it wakes.
        """

    def __call__(self, text: str) -> None:
        text = shown(text)
        try:
            if self.prints:
                os.write(2, f"sotbus hook: {text}\n".encode("utf-8", "backslashreplace"))
        except OSError:
            pass  # the harness has closed it
        if self.folder is None or not os.path.isdir(self.folder.root):
            return
        try:
            make_folders(self.folder.state)
            fd = shared_files.open(f"{self.folder.state}/{LOG_NAME}", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
            try:
                if os.fstat(fd).st_size > MAX_LOG_BYTES:
                    os.ftruncate(fd, 0)
                os.write(fd, f"{stamp(time.time())} {self._title}: {text}\n".encode("utf-8", "backslashreplace"))
            finally:
                os.close(fd)
        except OSError:
            return


def end_after(bound_s: float) -> Callable[[], object]:
    """Exit this process after ``bound_s`` seconds, unless the returned function is called first.

    No cleanup runs, which is safe because every write tolerates a killed process. If no thread can be started, there is
    no time limit.
    """

    def end() -> None:
        try:
            os.write(2, f"sotbus hook: timed out after {bound_s:g}s; the turn continues\n".encode())
        finally:
            os._exit(0)

    timer = threading.Timer(bound_s, end)
    timer.daemon = True
    try:
        timer.start()
    except RuntimeError:
        pass
    return timer.cancel


class HookCall:
    """The input and environment of one hook call.

    :param harness: the plugin for the agent program that ran the hook, such as Claude Code.
    :param given: the JSON object from standard input; empty if the input was invalid.
    :param data: the raw input, which :meth:`restart` passes to the restarted hook.

    ``fields`` is ``given`` translated to sotbus's field names. ``is_ignored`` is true if the plugin says to ignore the
    call. ``environ`` is the hook's environment, with the conversation ID variable set from the input, because an agent
    program may omit that variable or leave an outdated value in it. The subagent's variable is dropped for that reason.
    """

    __slots__ = ("_conversation", "_data", "_given", "environ", "fields", "harness", "is_ignored")

    def __init__(
        self, harness: BaseHarness, event: str, given: Mapping[str, Any], environ: Mapping[str, str], data: bytes = b""
    ) -> None:
        self.harness = harness
        self._given, self._data = given, data
        fields = harness.read_input(event, environ, given)
        self.is_ignored, self.fields = fields is None, fields or {}
        if event == "prompt" and self.fields.get("by_person") is True:
            from sotbus.client.session.resume_prompt import RESUMED

            self.fields = {**self.fields, "by_person": not self.text("prompt").startswith(RESUMED)}
        named, kind = harness.conversation(environ, given), harnesses.named(harness.name)
        self.environ = environ
        if named and kind is not None:
            own = {name: value for name, value in environ.items() if name != kind.subagent_variable}
            self.environ = own | {kind.variable: named}
        self._conversation = named or (kind.conversation(environ) if kind is not None else "")

    def restart(self) -> None:
        """Re-execute this hook command with the conversation ID in its environment, or return if that is unnecessary.

        If one agent process runs several conversations, the node tells them apart by the ID in the calling process's
        environment. The node sees only the environment that a process started with, so setting the variable later has
        no effect. With other agents, and in the restarted process, this method does nothing.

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
        """Return a field of the input, or ``""`` if it is missing or not a string."""
        value = self.fields.get(field)
        return value if isinstance(value, str) else ""

    @property
    def is_interactive(self) -> bool:
        """Whether the session waits for further prompts, unlike a one-off run such as ``claude -p``.

        In a one-off run, a hook must not keep the agent from exiting.
        """
        return self.harness.is_interactive(self.environ, self._given)

    @property
    def shows_text(self) -> bool:
        """Whether this hook's output can carry the text of mail, and a later hook can prove that the model got it."""
        return self.fields.get("shows_text") is True

    @property
    def tools_need_approval(self) -> bool:
        """Whether the agent's mode makes sotbus's tools wait for the user, although its commands do not."""
        return self.fields.get("tools_need_approval") is True

    def is_shell_only(self) -> bool:
        """Return whether this hook's text must name only the command to reply with, and not the tool."""
        return self.tools_need_approval or self.harness.is_shell_only()

    @property
    def is_wake(self) -> bool:
        """Whether this is the ``prompt`` hook of a wake that has carried no mail, and can add it to the prompt."""
        return self.fields.get("is_wake") is True

    @property
    def is_compaction(self) -> bool:
        """Whether the event comes from compacting the conversation, which may happen in the middle of a turn."""
        return self.text("source") == "compact"

    @property
    def has_answered(self) -> bool:
        """Whether the agent program reports that the model has answered since the last hook."""
        return self.fields.get("answered") is True

    @property
    def has_last_words(self) -> bool:
        """Whether the input has a turn's last words, even empty ones. An extension may repeat an end without them."""
        return isinstance(self.fields.get("last_words"), str)

    @property
    def is_unprompted(self) -> bool:
        """Whether the agent program has started this process in advance, so that nobody may ever use it."""
        return self.fields.get("unprompted") is True

    @property
    def folder(self) -> str:
        """The folder in which the session started, or ``""`` if unknown. A tool call may run in another folder."""
        return self.text("cwd")

    @property
    def key(self) -> str:
        """The string that identifies this session in the names of the hooks' files in ``state/``."""
        transcript = os.path.basename(self.text("transcript_path")).partition(".")[0]
        named = self._conversation or self.environ.get("SOT_WORKSPACE_ID") or transcript
        return row_leaf(named or str(os.getppid()))[:128]


def read_input(fd: int, note: Callable[[str], None]) -> tuple[Mapping[str, Any], bytes]:
    """Read a hook's input until end of file, and return the JSON object and the raw bytes.

    Invalid input gives an empty object and no error, because the environment is enough for most events.

    :param note: called with the reason if the input is invalid.
    """
    given: object = None
    data = b""
    try:
        while len(data) <= MAX_INPUT_BYTES and (more := os.read(fd, 1 << 20)):
            data += more
        if len(data) <= MAX_INPUT_BYTES:
            given = json.loads(data)
    except (OSError, ValueError, RecursionError) as error:
        note(f"cannot read the hook's input: {error}")
    else:
        if not isinstance(given, dict):
            note(f"the hook's input is not a JSON object of at most {MAX_INPUT_BYTES >> 20} MiB")
    return given if isinstance(given, dict) else {}, data


def _anonymous_file() -> int:
    """Return the descriptor of a new unnamed file, in memory if possible because the disk may be full."""
    try:
        return os.memfd_create("hook")
    except (AttributeError, OSError):  # conda's Python, macOS, Linux before 3.17
        import tempfile

        with tempfile.TemporaryFile() as file:
            return os.dup(file.fileno())
