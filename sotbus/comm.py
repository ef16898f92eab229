"""The comm folder (``~/.sot-comm``) in the sot-comm v1 format. The code is synchronous and needs no other library.

The names in ``__all__`` are public, and the submodules are private. A :class:`Client` acts as one session in a folder:
it calls :func:`join` and :func:`leave`, sends through an :class:`Outbox`, and reads with :func:`look_at` and
:func:`advance`.

Every ``sotbus send`` imports this package in a new process, so its modules avoid slow imports, such as ``typing`` and
``dataclasses``; see ``docs/adr/0002-cold-start.md``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import sotbus.machine  # noqa: F401  # refuses Windows
from sotbus.package import export_lazily

if TYPE_CHECKING:
    from sotbus.client.session.client import Client as Client
    from sotbus.client.session.join import join as join
    from sotbus.client.session.join import leave as leave
    from sotbus.client.session.outbox import Outbox as Outbox
    from sotbus.folder.folder import Folder as Folder
    from sotbus.folder.mailbox.inbox import Inbox as Inbox
    from sotbus.folder.mailbox.reader import advance as advance
    from sotbus.folder.mailbox.reader import look_at as look_at
    from sotbus.folder.settings import Settings as Settings
    from sotbus.folder.settings import Topology as Topology
    from sotbus.machine.box import Box as Box

__all__, __getattr__, __dir__ = export_lazily(__name__)
