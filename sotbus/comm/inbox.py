"""An import path of release 0.1.0, kept for compatibility."""

from sotbus.comm.mailbox.inbox import Inbox

__all__ = ["Inbox"]
