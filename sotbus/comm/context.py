"""The context of an operation on a comm folder: everything that it needs except the caller's identity."""

from __future__ import annotations

import time

from sotbus.comm.settings import NO_TOPOLOGY

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any, TypeVar

    from sotbus.comm.folder import Folder
    from sotbus.comm.lock.gate import WriterGate
    from sotbus.comm.settings import Settings, Topology
    from sotbus.machine.box import Box

    T = TypeVar("T")


class _OnFirstUse:
    """A replacement for ``functools.cached_property``, which is slow to import. Racing threads get the same value."""

    def __init__(self, make: Callable[[Context], object]) -> None:
        self._make = make

    def __set_name__(self, _owner: type, name: str) -> None:
        self._name = name

    def __get__(self, context: Context | None, _owner: type) -> object:
        return self if context is None else vars(context).setdefault(self._name, self._make(context))


def on_first_use(make: Callable[[Context], T]) -> T:
    """Declare an attribute of a :class:`Context` that ``make`` computes when it is first read."""
    declared: Any = _OnFirstUse(make)
    return declared  # type: ignore[no-any-return]


def _make_writer_gate(context: Context) -> WriterGate:
    from sotbus.comm.lock.gate import WriterGate  # a send through the node needs no locks

    return WriterGate(context.folder, context.box, context.topology)


class Context:
    """The surroundings of a mailbox operation: the comm folder, this machine (``box``), the settings and the clock.

    A context is enough to read, write and prune any mailbox. It does not identify the calling session.

    :param notify: receives notes and warnings for the user.
    :param topology: says which machine (the hub) owns the comm folder; by default this one does.
    :param clock: returns seconds since the epoch.
    """

    writer_gate = on_first_use(_make_writer_gate)
    """The check of whether this machine may append to inboxes. It returns the lock manager to use for an append."""

    def __init__(
        self,
        folder: Folder,
        box: Box,
        environ: Mapping[str, str],
        settings: Settings,
        *,
        notify: Callable[[str], None],
        topology: Topology = NO_TOPOLOGY,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self.folder = folder
        self.box = box
        self.environ = environ
        self.settings = settings
        self.notify = notify
        self.topology = topology
        self.clock = clock
