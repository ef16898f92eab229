"""An import path of releases 0.2.0 and 0.3.0, kept for compatibility.

Their ``ask`` imports it after printing the reply, so an upgrade during the wait loads this file among the old modules.
It must therefore import nothing from sotbus at the top.
"""

from __future__ import annotations

import sys
from typing import Any


def pass_over(old_client: Any, line: str, child: str = "") -> None:
    """Mark a reply as read, with this release's code alone. If that fails, print a note.

    This unloads the old release, whose command has nothing else left to do.
    """
    for name in list(sys.modules):
        if name.startswith("sotbus"):  # also the plugins
            del sys.modules[name]

    from sotbus.bus import blocking
    from sotbus.comm.session.client import Client
    from sotbus.config import loader
    from sotbus.errors import SotbusError
    from sotbus.machine.box import Box
    from sotbus.plugin.assembly import assemble

    environ = old_client.environ
    box = Box.here(environ)
    try:
        config = loader.load_own(environ, box.declared_host)
        client = assemble(box, environ, config, old_client.notify, Client)
        blocking.pass_over(client, line, child)
    except (SotbusError, OSError) as error:  # the old command would not recognise these classes
        old_client.notify(f"note: the reply could not be marked as read: {error}")
