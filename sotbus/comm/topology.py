"""An import path of release 0.1.0, kept for compatibility."""

from sotbus.comm.settings import Topology

__all__ = ["Topology"]
