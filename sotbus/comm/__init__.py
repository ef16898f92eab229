"""sot-comm v1 on disk: the comm folder. Synchronous, and standard library only.

``__all__`` is public: a :class:`Client` of a folder takes part as one session (:func:`join`, :func:`leave`), sends
through an :class:`Outbox`, and reads with :func:`look_at` and :func:`advance`. The modules below are private.

A cold ``sotbus send`` runs this package, so its modules avoid the slow parts of the standard library (``typing``,
``dataclasses``, ``pathlib``, ``subprocess``); see ``docs/adr/0002-cold-start.md``.
"""

from __future__ import annotations

import sotbus.machine  # noqa: F401  # refuses Windows
from sotbus.package import public_names

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.comm.client import Client as Client
    from sotbus.comm.folder import Folder as Folder
    from sotbus.comm.inbox import Inbox as Inbox
    from sotbus.comm.reading import advance as advance
    from sotbus.comm.reading import look_at as look_at
    from sotbus.comm.sending import Outbox as Outbox
    from sotbus.comm.session.membership import join as join
    from sotbus.comm.session.membership import leave as leave
    from sotbus.comm.settings import Settings as Settings
    from sotbus.comm.topology import Topology as Topology
    from sotbus.machine.box import Box as Box

__all__, __getattr__, __dir__ = public_names(
    __name__,
    {
        "sotbus.comm.client": "Client",
        "sotbus.comm.folder": "Folder",
        "sotbus.comm.inbox": "Inbox",
        "sotbus.comm.reading": "advance look_at",
        "sotbus.comm.sending": "Outbox",
        "sotbus.comm.session.membership": "join leave",
        "sotbus.comm.settings": "Settings",
        "sotbus.comm.topology": "Topology",
        "sotbus.machine.box": "Box",
    },
)
