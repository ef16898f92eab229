"""Shorten a node's delays from minutes to seconds. A scenario puts this folder in ``PYTHONPATH``."""

import sys

if "serve" in sys.orig_argv:
    from sotbus.comm.session import status
    from sotbus.comm.session.status import FAILED, LOGIN, OBSTACLES, UNJOINED
    from sotbus.node import failed_turns
    from sotbus.node.stalls import sessions, spawns
    from sotbus.node.wake import attempts

    attempts.DELAYS_S, attempts.AFTER_RESET_S, failed_turns.SWEEP_S = (6.0,), 4.0, 2.0
    OBSTACLES[LOGIN].patience_s = OBSTACLES[FAILED].patience_s = 10
    sessions.RECHECK_S = spawns.RECHECK_S = 2.0
    status.JOIN_S = OBSTACLES[UNJOINED].patience_s = 10
