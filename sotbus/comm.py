"""The comm folder (``~/.sot-comm``) in the sot-comm v1 format. The code is synchronous, and needs no node.

A :class:`Client` acts as one session in a folder: it calls :func:`join` and :func:`leave`, sends through an
:class:`Outbox`, and reads with :func:`look_at` and :func:`advance`.
"""

from sotbus.client.session.client import Client
from sotbus.client.session.join import join, leave
from sotbus.client.session.outbox import Outbox
from sotbus.folder.mailbox.inbox import Inbox
from sotbus.folder.mailbox.reader import advance, look_at
from sotbus.folder.settings import Settings
from sotbus.plugin.defaults import DefaultBox as Box
from sotbus.plugin.defaults import DefaultFolder as Folder
from sotbus.plugin.defaults import DefaultTopology as Topology

__all__ = ["Box", "Client", "Folder", "Inbox", "Outbox", "Settings", "Topology", "advance", "join", "leave", "look_at"]
