"""The ``sotbus`` command, with a node that remembers message IDs for ``TEST_ID_MEMORY_S`` seconds, not for a day.

It expects the same of its peers, so give every node of a test the same value.
"""

import os
import runpy
from pathlib import Path

from sotbus.node import node
from sotbus.state.store.store import Store

if __name__ == "__main__":
    Store.kept_s = float(os.environ["TEST_ID_MEMORY_S"])
    node.EXPIRE_S = Store.kept_s / 4
    runpy.run_path(str(Path(__file__).with_name("sotbus_command.py")), run_name="__main__")
