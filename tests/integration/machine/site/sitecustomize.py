"""Simulates the system named by TEST_PLATFORM in every Python that has this folder on its PYTHONPATH."""

import errno
import os

import simulation

{
    "linux": lambda: None,
    "conda": simulation.conda,
    "old-kernel": lambda: simulation.refuse(simulation.PIDFD_CALLS),
    "seccomp": lambda: simulation.refuse(simulation.PIDFD_CALLS, errno.EPERM),
    "windows": simulation.windows,
}[os.environ.get("TEST_PLATFORM", "linux")]()
