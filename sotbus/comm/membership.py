"""An import path of release 0.1.0, kept for compatibility."""

from sotbus.comm.session.join import join, leave

__all__ = ["join", "leave"]
