"""What the tests of kill points share: a comm folder in memory, the next process, and what may be left behind."""

from __future__ import annotations

import gc
import os
import re
import signal
import traceback
from collections.abc import Callable
from pathlib import Path

from support.world import World


def by_another_process(*work: Callable[[], object]) -> str:
    """Run something to its end in a forked child, which is dead and waited for after that.

    Returns what the work returned, as text: one line for each part of it.
    """
    receive, send = os.pipe()
    pid = os.fork()
    if pid == 0:
        text, status = "", 1
        try:
            gc.disable()
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(60)
            text, status = "\n".join(str(part()) for part in work), 0
        except BaseException:
            text = traceback.format_exc()
        finally:
            os.write(send, text.encode())
            os._exit(status)
    os.close(send)
    try:
        with open(receive, encoding="utf-8") as file:
            text = file.read()
    except BaseException:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
        raise
    status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    assert status == 0, f"the next process failed ({status}):\n{text}"
    return text


def check_what_is_left(world: World, known_names: re.Pattern[str]) -> None:
    """Nothing is open to others, and no name is there that another client of the folder could take for data."""
    for folder, _, names in os.walk(world.home):
        assert os.stat(folder).st_mode & 0o077 == 0, folder
        for name in names:
            path = Path(folder, name)
            assert path.stat().st_mode & 0o077 == 0, path
            assert known_names.fullmatch(str(path.relative_to(world.home))), path


def in_order(calls: list[str], made: list[str]) -> bool:
    """Whether these calls were made in this order, with or without others between them."""
    rest = iter(made)
    return all(call in rest for call in calls)
