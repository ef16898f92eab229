"""Helpers that make a contract test fail or skip with one message that says what to fix."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
import trio

from sotbus.machine.text import seconds


@contextmanager
def in_time(limit_s: float, problem: str) -> Iterator[None]:
    """Cancel the block after ``limit_s`` seconds, and fail the test with the text ``problem``."""
    with trio.move_on_after(limit_s) as scope:
        yield
    if scope.cancelled_caught:
        raise AssertionError(f"timed out after {seconds(limit_s)}: {problem}")


def _run(test: Callable[[], Awaitable[object]], **options: Any) -> object:
    try:
        return trio.run(test, **options)
    except BaseExceptionGroup as group:
        error: BaseException = group
        is_verdict = group.split((AssertionError, pytest.skip.Exception, pytest.fail.Exception))[1] is None
    while isinstance(error, BaseExceptionGroup) and (is_verdict or len(error.exceptions) == 1):
        error = error.exceptions[0]
    raise error


trio_test = pytest.mark.trio(run=_run)
"""The mark of an async test. It takes a failure or skip out of its groups, where a skip would lose its reason."""
