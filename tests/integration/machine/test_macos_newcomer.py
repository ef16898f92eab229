"""The demo, the tests and ``private_bus`` on a simulated Mac. Each runs its nodes in scratch homes."""

import subprocess

import pytest
from support.paths import ROOT

from sotbus.machine import NO_NODE

pytestmark = pytest.mark.slow

PYTEST = ("-m", "pytest", "-q", "-p", "no:cacheprovider")

SERVICE_TESTS = (*PYTEST, "-o", "pythonpath=examples/service", "examples/service")


def run(mac, *words, **more):
    environ = {"HOME": str(mac.path), "PATH": "/usr/bin:/bin", **more}
    done = subprocess.run([mac.python, *words], env=environ, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(
    "words",
    [
        pytest.param(("demo/demo.py",), id="demo"),
        pytest.param(("demo/day.py",), id="day"),
        pytest.param(SERVICE_TESTS, id="private_bus"),
    ],
)
def test_scratch_nodes_need_no_setup_and_leave_the_users_node_off(mac, words):
    run(mac, *words)
    assert NO_NODE in mac.run("serve", status=1)


def test_the_demo_and_a_private_bus_work_after_setup(mac):
    assert "its self-test passed" in mac.run("setup", "--yes")
    run(mac, "demo/demo.py")
    run(mac, *SERVICE_TESTS)


def test_make_test_collects_its_tests_without_the_files_of_linux(mac):
    run(mac, *PYTEST, "--suite=test", "--collect-only", TEST_HIDE_FROM_TESTS="1")
