"""The node's list of wakers, and the description of a session that each of them gets.

The list is: the session's watcher (:mod:`~sotbus.core.wake.watchers`), the wakers that plugins have returned from the
hook :func:`~sotbus.hookspecs.sotbus_wake`, and the user's wake command (:mod:`~sotbus.core.wake.command_waker`). The
hook is called once, at node start. :class:`~sotbus.core.wake.steps.WakeSteps` calls the wakers for each wake.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.core.wake.watchers import Watchers, watcher_key
from sotbus.machine.processes import environ_at_start

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from sotbus.machine.process_watch import Processes
    from sotbus.protocols import Waker
    from sotbus.wire.resolve.directory import RegisteredSession


HOOK = "hook"
COMMAND = "command"
"""The names of the built-in wakers. Whether the command reaches a session shows only when it is run."""


class Wakers:
    """The node's wakers, in the order in which they are tried. The first one that does not refuse handles a wake.

    :param others: pairs of name and waker, which follow the watchers: those of the plugins, and the wake command.
    :param uses_hook: the config's ``wake.hook``.
    """

    def __init__(self, others: Sequence[tuple[str, Waker]], processes: Processes, *, uses_hook: bool) -> None:
        self.watchers = Watchers()
        self.uses_hook = uses_hook
        self._hook_only: Sequence[tuple[str, Waker]] = [(HOOK, self.watchers)] if uses_hook else []
        self._all = [*self._hook_only, *others]
        self._processes = processes

    def allowed(self, session: RegisteredSession) -> Sequence[tuple[str, Waker]]:
        """Return the wakers that may act on a session. One in a container is woken only through its own hook.

        The others would run programs on the host, or type into its terminals, as the session's environment directs.
        """
        if self._processes.is_contained(session.process):
            return self._hook_only
        return self._all

    def environ(self, session: RegisteredSession) -> Mapping[str, str]:
        """Return a session's environment, or nothing if it shares its process or is in a container. This may block."""
        is_shared = session.shared and session.harness
        if session.process is None or is_shared or self._processes.is_contained(session.process):
            return {}
        return environ_at_start(session.process.pid, self._processes.proc)

    async def first_reaching(self, session: RegisteredSession, environ: Mapping[str, str], transcript: str) -> str:
        """Return the name of the first waker besides the watchers that could reach a session, or ``""``.

        *Errors*: SotbusError from a waker that applies to the session but cannot wake it.
        """
        for name, waker in self.allowed(session):
            if waker is self.watchers:
                continue
            facts = waker.facts(environ)
            if not hasattr(waker, "check"):  # it cannot be asked, so assume that it does
                return name
            reaches = await waker.check({**describe(session, facts), "transcript": transcript})
            if reaches is None:  # it cannot tell, so go by whether it recognizes the environment
                reaches = bool(facts)
            if reaches:
                return name
        return ""


def describe(session: RegisteredSession, facts: Mapping[str, str]) -> dict[str, str]:
    """Build the dict that describes a session to a waker.

    :param facts: what the waker found in the session's environment, such as a tmux pane.
    """
    return {
        **facts,
        "watcher": watcher_key(session),
        "session": wake_key(session),
        "handle": session.handle,
        "address": str(session.instance),
        "harness": session.harness,
        "conversation": session.conversation,
        "pid": str(session.process.pid) if session.process is not None else "",
    }


def wake_key(session: RegisteredSession) -> str:
    """Return a string that uniquely identifies a session: its ID and its harness."""
    return f"{session.instance} {session.harness}"


def session_id_in(key: str) -> str:
    """Return the ID of the session that a :func:`wake_key` identifies."""
    session_id, _, _harness = key.partition(" ")
    return session_id
