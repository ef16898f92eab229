"""The worker that runs blocking jobs in a thread."""

import itertools
import signal
import sys
from contextlib import suppress

import trio
from support.world import WAIT_S

from sotbus.machine import threads


def test_ctrl_c_at_any_line_leaves_a_worker_usable():
    lines_left = 0

    def interrupt(frame, event, _):
        nonlocal lines_left
        if event == "line" and frame.f_globals is vars(threads):
            lines_left -= 1
            if lines_left == 0:
                signal.raise_signal(signal.SIGINT)
        return interrupt

    async def main():
        worker = threads.Worker(trio.CapacityLimiter(1), grace_s=WAIT_S, bound_s=WAIT_S)
        tracer = sys.gettrace()
        sys.settrace(interrupt)
        try:
            await worker.run(int)
        finally:
            sys.settrace(tracer)
            assert not worker.busy

    for line in itertools.count(1):
        lines_left = line
        with suppress(KeyboardInterrupt):
            trio.run(main)
            break
    assert lines_left > 0
