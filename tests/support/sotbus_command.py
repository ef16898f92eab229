"""The ``sotbus`` command, its node too, on a machine whose mounts, id and places for sockets the test gives.

``TEST_MOUNTINFO``, ``TEST_MACHINE_ID``, ``TEST_BOOT_ID``, ``TEST_RUN_USER``, ``TEST_TMP``: so no node of the person who
tests is asked. A node reads its box again whenever it makes a client, so the reading itself is replaced.
``TEST_CLOCK_AHEAD_S`` shifts ``time.time()``; with ``TEST_COLD``, also where sotbus binds that function on import.
For ``TEST_PATIENT``, see ``patience.py``.
"""

import os
import sys
import time

if ahead_s := float(os.environ.get("TEST_CLOCK_AHEAD_S", 0)):
    time.time = lambda real=time.time: real() + ahead_s

from sotbus.cli.main import main
from sotbus.machine import runtime_folder, system
from sotbus.plugin.defaults import DefaultBox

read = DefaultBox.here


def here(*arguments: object) -> DefaultBox:
    box = read(*arguments)  # type: ignore[arg-type]
    box.mountinfo_path = os.environ["TEST_MOUNTINFO"]
    box.machine_id = os.environ.get("TEST_MACHINE_ID") or None
    return box


def use_test_machine() -> None:
    runtime_folder.RUN_USER = os.environ["TEST_RUN_USER"]
    runtime_folder.TMP = os.environ["TEST_TMP"]
    DefaultBox.here = here  # type: ignore[method-assign,assignment]
    if boot := os.environ.get("TEST_BOOT_ID"):
        system.boot_id = lambda: boot
    if "TEST_PATIENT" in os.environ:
        sys.path.append(os.environ["TEST_PATIENT"])
        from support import patience

        patience.begin()


if __name__ == "__main__":
    use_test_machine()
    if {"TEST_HANGS", "TEST_NO_THREADS", "TEST_LOOK_S", "TEST_QUIET_S"} & os.environ.keys():
        import node_trouble

        node_trouble.begin()
    sys.exit(main())
