"""Unit tests start no process. A test that needs one belongs in tests/integration."""

import os
import subprocess

import pytest

STARTERS = ((subprocess.Popen, "__init__"), (os, "fork"), (os, "forkpty"), (os, "posix_spawn"), (os, "system"))


@pytest.fixture(autouse=True)
def no_processes():
    attempts = []

    def refuse(*arguments, **options):
        attempts.append(arguments)
        pytest.fail("a unit test started a process; move it to tests/integration")

    with pytest.MonkeyPatch.context() as patch:
        for owner, name in STARTERS:
            patch.setattr(owner, name, refuse)
        yield
    assert not attempts, "a unit test started a process; move it to tests/integration"
