"""An import path of release 0.1.0, kept for compatibility."""

from sotbus.comm.registry.lock import RegistryLock

__all__ = ["RegistryLock"]
