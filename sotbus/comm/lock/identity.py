"""An import path of release 0.1.0, kept for compatibility."""

from sotbus.comm.lock.managers import fresh_read_doubt, identity_of

__all__ = ["fresh_read_doubt", "identity_of"]
