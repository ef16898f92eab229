"""An import path of release 0.1.0, kept for compatibility."""

from sotbus.machine.box import Box

__all__ = ["Box"]
