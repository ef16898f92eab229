"""The ``sotbus`` command, with hardly any wait before a notification or a look for stalls."""

import runpy
from pathlib import Path

from sotbus.supervision import notices
from sotbus.supervision.notify import notifications
from sotbus.supervision.stalls import watch

notifications.GATHER_S, notifications.GAP_S = 0.05, 0.1
notices.RETRY_MIN_S = notices.RETRY_MAX_S = watch.TICK_S = watch.PASS_S = 0.2
runpy.run_path(str(Path(__file__).with_name("sotbus_command.py")), run_name="__main__")
