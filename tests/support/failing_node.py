"""The ``sotbus`` command, with a node whose tasks all crash at their start while the file ``TEST_BROKEN`` exists."""

import os
import runpy
from pathlib import Path

from sotbus.node import node
from sotbus.state import tasks
from sotbus.supervision.stalls import tasks as task_stalls

supervise = tasks.TaskFailures.supervise


async def crash():
    raise ZeroDivisionError("the text of a message")


async def supervise_broken(self, name, task):
    is_broken = os.path.exists(os.environ["TEST_BROKEN"]) and name != "Parts.watch_tasks"
    await supervise(self, name, crash if is_broken else task)


if __name__ == "__main__":
    tasks.TaskFailures.supervise = supervise_broken
    node.RESTART_MIN_S = node.RESTART_MAX_S = task_stalls.TICK_S = tasks.BUG_S = 0.2
    tasks.OVER_S = 3.0
    runpy.run_path(str(Path(__file__).with_name("eager_node.py")), run_name="__main__")
