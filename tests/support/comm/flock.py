"""Helpers for the unit and integration tests of the inbox lock."""

from __future__ import annotations

import threading


def waiters() -> list[threading.Thread]:
    """The threads that wait in the kernel's queue."""
    return [thread for thread in threading.enumerate() if thread.name == "sotbus-flock"]
