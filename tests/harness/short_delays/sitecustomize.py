"""Shorten a node's delays from minutes to seconds. A scenario puts this folder in ``PYTHONPATH``."""

import sys

if "serve" in sys.orig_argv:
    from sotbus.client.session import status
    from sotbus.client.session.states import FailureKind
    from sotbus.client.session.status import OBSTACLES, ObstacleKind
    from sotbus.core.wake import attempts
    from sotbus.supervision import failed_turns
    from sotbus.supervision.stalls import sessions, spawns

    attempts.DELAYS_S, attempts.AFTER_RESET_S, failed_turns.SWEEP_S = (6.0,), 4.0, 2.0
    for kind in (FailureKind.LOGIN, FailureKind.FAILED, ObstacleKind.UNJOINED):
        OBSTACLES[kind] = OBSTACLES[kind]._replace(patience_s=10)
    sessions.RECHECK_S = spawns.RECHECK_S = 2.0
    status.JOIN_S = 10
