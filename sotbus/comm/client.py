"""An import path of release 0.1.0, kept for compatibility."""

from sotbus.comm.session.client import Client

__all__ = ["Client"]
