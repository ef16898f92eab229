"""Shorten a node's delays from minutes to seconds. A scenario puts this folder in ``PYTHONPATH``."""

import sys

if "serve" in sys.orig_argv:
    from sotbus.comm.session.status import FAILED, LOGIN, OBSTACLES
    from sotbus.node import failed_turns
    from sotbus.node.stalls import sessions
    from sotbus.node.wake import attempts

    attempts.DELAYS_S, attempts.AFTER_RESET_S, failed_turns.SWEEP_S = (6.0,), 4.0, 2.0
    OBSTACLES[LOGIN].patience_s = OBSTACLES[FAILED].patience_s = 10
    sessions.RECHECK_S = 2.0
