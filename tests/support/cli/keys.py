"""Helpers for the unit and integration tests of ``sotbus keys``."""

from __future__ import annotations

import sys

from sotbus.cli.main import main
from sotbus.comm import Box
from sotbus.errors import SotbusError

ONE = "Yne@$w-vo<fVvi]a<NY6T1ed:M$fCG*[IaLV{hID"


def run(*words: str, host: str = "vm") -> int:
    """One command; an error is its exit status."""
    try:
        return main(["keys", *words], Box(host, host, "0" * 32, None))
    except SotbusError as error:
        print(f"{type(error).__name__}: {error} | {error.hint}", file=sys.stderr)
        return error.exit_status
