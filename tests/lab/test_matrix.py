"""One layout of the matrix (tests/layouts) on real NFS, where each client caches attributes and missing names."""

import pytest
from lab.nfs_site import Site
from layouts.layouts import SETUP, Layout
from layouts.matrix import Matrix, cells
from netns.boxes import wait_until

pytestmark = pytest.mark.lab

LAYOUT = Layout(
    "pool",
    {"fs": "server", "ws1": "nfs4", "old": "nfs3"},
    hub="fs",
    steps=(
        ("ws1", "mkdir -p ~/.config/sotbus && ! sotbus recipients"),  # it now caches that there is no pool
        ("fs", f"{SETUP} --pool 'fs,ws*,old'"),
        ("ws1", SETUP),
        ("old", SETUP),
    ),
    pool=("fs", "ws1", "old"),
)

KINDS = ("ask-handle", "ask-address", "wake-handle")
"""The kinds of mail that fit into the lab's time. All of them run in namespaces."""

SERVICE = """
import contextlib, os, sys, sotbus
name, terminal = sys.argv[1:]
with contextlib.suppress(KeyboardInterrupt), sotbus.sync.open_bus(name) as bus:
    bus.send(terminal, f"{name} has the pid {os.getpid()}")
    bus.serve(lambda request: "answered")
"""

OPEN_BUS = """
import sys, sotbus
try:
    with sotbus.sync.open_bus(sys.argv[1]) as bus:
        print(bus.handle)
except sotbus.errors.SlotTaken:
    print("SlotTaken")
"""


@pytest.fixture(scope="module")
def matrix(site_tools):
    with Site(LAYOUT.homes, options="hard,actimeo=600") as site:
        shells = {name: site.shell(name) for name in LAYOUT.homes}
        with Matrix(LAYOUT, shells, timeout_s=120) as matrix:
            yield matrix


@pytest.mark.parametrize("cell", [cell for cell in cells(LAYOUT) if cell.mail.name in KINDS], ids=str)
def test_mail(matrix, cell):
    matrix.check(cell)


def wait_for_service(box, name, state):
    def is_listed():
        return [name, state] in (line.split() for line in box.terminal.run("service").splitlines())

    wait_until(is_listed, f"{name} {state} on {box.name}", box.timeout_s)


@pytest.mark.never_rerun
@pytest.mark.parametrize("signal", ["INT", "KILL"])
@pytest.mark.parametrize(("first", "second"), [("ws1", "old"), ("fs", "ws1")])
def test_another_host_gets_the_name_of_a_service_only_after_its_end(matrix, first, second, signal):
    name = f"{first}-{signal.lower()}"
    owner, other = matrix.boxes[first], matrix.boxes[second]

    def is_free():
        printed = other.terminal.run("-c", OPEN_BUS, name)
        assert printed in (f"{name}\n", "SlotTaken\n")
        return printed != "SlotTaken\n"

    finish = owner.terminal.start("-c", SERVICE, name, f"@{owner.terminal.handle}")
    pid = owner.terminal.read(f"{name} has the pid").text.split()[4]
    try:
        wait_for_service(owner, name, "up")
        assert not is_free()
        assert other.script.run("ask", "--body", f"@{name}", "still there?") == "answered\n"
    finally:
        owner.shell.run(f"kill -{signal} {pid}")
        finish(0 if signal == "INT" else None)

    if signal == "INT":
        assert is_free()
    else:  # the node frees the name some seconds after it lists the service as down
        wait_for_service(owner, name, "down")
        wait_until(is_free, f"the release of {name}", other.timeout_s)
