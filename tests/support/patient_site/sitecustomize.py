"""Extend the timeouts of every Python that has this folder in ``PYTHONPATH``, which setup passes on to its node."""

import os
import sys

sys.path.append(os.path.normpath(f"{__file__}/../../.."))

from support import patience

patience.begin()
