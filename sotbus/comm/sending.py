"""An import path of release 0.1.0, kept for compatibility."""

from sotbus.comm.session.outbox import Outbox

__all__ = ["Outbox"]
