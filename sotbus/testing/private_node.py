"""The process of a private bus's node, which ends with the tests even if they are killed.

Its arguments are the pid of the tests' process, and the scratch folder.
"""

from __future__ import annotations

import os
import runpy
import sys
import threading
import time

CHECK_EVERY_S = 0.2

REMOVE = "import shutil, sys; shutil.rmtree(sys.argv[1], ignore_errors=True)"


def end_with(parent: int, root: str) -> None:
    """Wait until the parent process is gone, then end the node and remove the folder.

    A pipe would stay open in the parent's forks, and ``PR_SET_PDEATHSIG`` fires when the starting thread ends.
    """
    while os.getppid() == parent:
        time.sleep(CHECK_EVERY_S)
    os.execv(sys.executable, [sys.executable, "-P", "-c", REMOVE, root])  # exec ends the threads that write there


if __name__ == "__main__":
    threading.Thread(target=end_with, args=(int(sys.argv[1]), sys.argv[2]), daemon=True).start()
    sys.argv[1:] = ["serve"]
    runpy.run_module("sotbus", run_name="__main__")
