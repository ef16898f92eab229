"""Following the files in which agents store their conversations' names, since no hook runs after ``/rename``."""

from __future__ import annotations

import threading
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

import trio

from sotbus.errors import SotbusError
from sotbus.machine.files import file_version
from sotbus.machine.processes import environ_at_start
from sotbus.machine.threads import run_in_thread
from sotbus.state.tasks import TaskStep

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from sotbus.machine.processes import ProcessId
    from sotbus.plugin.base_harness import BaseHarness
    from sotbus.state.sessions.instances import Instances
    from sotbus.state.sessions.reconciler import Reconciler
    from sotbus.wire.resolve.directory import RegisteredSession

CATCH_UP_S = 1.0
"""Seconds that a send to an unknown name waits for the check of the agents' files."""


@dataclass
class NameFile:
    """An agent's file with a conversation's name, as it was last read. ``path`` is empty if the agent keeps none."""

    path: str
    version: object = None
    name: str = ""


class Renames:
    """The updater of the running sessions' labels from their agents' files.

    The files of a session in a container are never opened; its watcher follows them.

    :param configured: the harnesses of the config's plugins.
    :param environ: the node's environment, used if a session's own cannot be read.
    """

    def __init__(
        self,
        instances: Instances,
        reconciler: Reconciler,
        configured: Sequence[BaseHarness],
        environ: Mapping[str, str],
    ) -> None:
        self._instances = instances
        self._processes = instances.processes
        self._reconciler = reconciler
        self._harnesses = {harness.name: harness for harness in reversed(configured)}  # the first of a name wins
        self._environ = environ
        self._mutex = threading.Lock()
        self._thread = trio.CapacityLimiter(1)
        self._files: dict[object, NameFile] = {}

    async def catch_up(self, deadline: float) -> None:
        """Apply the renames that the next periodic pass would find. If that fails or is slow, leave them to it."""

        def work() -> None:
            self._reconciler.run()
            self.update()

        with trio.move_on_at(min(deadline, trio.current_time() + CATCH_UP_S)), suppress(SotbusError):
            await run_in_thread(work, self._thread)

    def update(self) -> None:
        """Relabel the sessions that were renamed. This blocks, and costs one ``stat`` for each session with a file.

        *Errors*: StoreError; the next pass retries.
        """
        with self._mutex:
            files: dict[object, NameFile] = {}
            for session in self._instances.running():
                harness, process = self._harnesses.get(session.harness), session.process
                if harness is None or process is None:
                    continue
                key = session.key, process
                files[key] = self._files.get(key) or NameFile(self._find_path(harness, process))
                if files[key].path:
                    self._follow(session, harness, files[key])
            self._files = files

    def _find_path(self, harness: BaseHarness, process: ProcessId) -> str:
        if self._processes.is_contained(process):
            return ""
        environ = environ_at_start(process.pid, self._processes.proc) or self._environ
        return harness.name_file(environ, process.pid)

    def _follow(self, session: RegisteredSession, harness: BaseHarness, file: NameFile) -> None:
        version = file_version(file.path)
        if version != file.version:
            file.version = version
            file.name = harness.given_name(file.path, session.conversation)
        record = self._reconciler.cached(session)
        if record is not None and record.names.is_new(file.name):
            with TaskStep(f"name of session {session.instance}", OSError):
                self._reconciler.edit(session, lambda edited: edited.names.rename(file.name))
