"""The context of an operation on a comm folder: everything that it needs except the caller's identity."""

from __future__ import annotations

import time
from functools import cached_property
from typing import TYPE_CHECKING, Any

from sotbus.folder.settings import NO_TOPOLOGY

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from sotbus.folder.folder import Folder
    from sotbus.folder.lock.gate import ReaderGate, WriterGate
    from sotbus.folder.settings import Settings, Topology
    from sotbus.machine.box import Box


class Context:
    """The surroundings of a mailbox operation: the comm folder, this machine (``box``), the settings and the clock.

    A context is enough to read, write and prune any mailbox. It does not identify the calling session.

    :param notify: receives notes and warnings for the user.
    :param topology: says which machine (the hub) owns the comm folder; by default this one does.
    :param clock: returns seconds since the epoch.
    """

    reader_gate: ReaderGate | None = None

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
        self.plugins: Any = box.plugins
        """The :class:`sotbus.plugin.catalog.Catalog` of the config's plugins; without a config, the default ones."""

    @cached_property
    def writer_gate(self) -> WriterGate:
        """The check of whether this machine may append to inboxes. It returns the lock manager to use for an append."""
        from sotbus.folder.lock.gate import WriterGate  # a send through the node needs no locks

        return WriterGate(self.folder, self.box, self.topology)

    def keep_reading(self) -> None:
        """Note that this process will read its mailboxes again and again, so that it caches their lock manager."""
        from sotbus.folder.lock.gate import ReaderGate

        if self.reader_gate is None:
            self.reader_gate = ReaderGate(self.folder, self.box, self.topology)

    @cached_property
    def delivery(self) -> Any:
        """The :class:`sotbus.plugin.own_delivery.OwnDelivery` by which this process files mail."""
        return self.plugins.open_delivery(self)

    def close(self) -> None:
        """Close the files that appends and reads have left open, instead of leaving them to the garbage collector."""
        for name in ("writer_gate", "reader_gate"):
            if name in vars(self):
                getattr(self, name).close()
