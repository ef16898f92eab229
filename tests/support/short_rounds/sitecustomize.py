"""Shorten the delays of a node that follows a cluster. A test puts this folder in ``PYTHONPATH``.

No config can do that: ``plugin.slurm.interval_s`` then sets the time between two rounds.
"""

import sys

if "serve" in sys.orig_argv:
    from sotbus_slurm import scheduler

    from sotbus.supervision.stalls import schedulers

    scheduler.REMOTE_INTERVAL_S = schedulers.LOGIN_S = 0.1
