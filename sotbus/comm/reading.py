"""An import path of release 0.1.0, kept for compatibility."""

from sotbus.comm.mailbox.reader import advance, look_at

__all__ = ["advance", "look_at"]
