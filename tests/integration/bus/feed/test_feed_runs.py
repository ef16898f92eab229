"""At a terminal, the feed folds a run of requests between two programs into one line."""

import re
import subprocess
import sys

import pytest
from support.feed import feed, texts
from support.terminal import Terminal
from support.world import until

SERVICE = """
import sotbus.sync

def handle(request):
    if request.text == "move 3":
        raise ValueError("\\x1b[2Jtoo far")
    return "ok"

with sotbus.sync.open_bus("stage") as bus:
    print(flush=True)
    bus.serve(handle)
"""

SCAN = """
import sys, sotbus.sync

with sotbus.sync.open_bus("scan") as bus:
    for step in range(int(sys.argv[1])):
        assert bus.ask("stage@gpu", f"move {step}", 30) is not None
"""


@pytest.fixture
def desk_site(federation):
    """A box whose linked box runs the service ``stage``."""
    made, gpu = federation.site("ann.desk"), federation.site("ann.gpu")
    federation.star(made, gpu)
    federation.start()
    command = [sys.executable, "-c", SERVICE]
    with subprocess.Popen(command, env=gpu.environ(), cwd=gpu.base, stdout=subprocess.PIPE) as service:
        service.stdout.readline()
        yield made
        service.kill()


def scan(site, steps):
    subprocess.run([sys.executable, "-c", SCAN, str(steps)], env=site.environ(), cwd=site.base, check=True)


def test_a_scan_is_one_line_at_a_terminal_and_whole_elsewhere(desk_site):
    web = desk_site.agent("web")
    web.send("web", "before")
    scan(desk_site, 30)
    web.send("web", "after")
    with Terminal(desk_site, NO_COLOR="1") as terminal:
        before, run, after = terminal.type("sotbus human feed").splitlines()
        assert (before.split()[-1], after.split()[-1]) == ("before", "after")
        assert re.search(r"scan -> stage@gpu +\[30 requests since \d\d:\d\d, 1 failed\] last error: ValueError", run)
        assert run.endswith("\\x1b[2Jtoo far")
        assert len(terminal.type("sotbus human feed -n 2").splitlines()) == 2
        assert terminal.type("sotbus human feed --all --unfold").count(" -> ") == 62
        assert terminal.type("sotbus human feed --all --json").count('"node"') == 62
    assert len(texts(desk_site, "--all")) == feed(desk_site, "--all").count(" -> ") == 62


def test_a_growing_run_is_redrawn_below_the_other_mail(desk_site):
    web = desk_site.agent("web")
    scan(desk_site, 3)
    with Terminal(desk_site, NO_COLOR="1", TERM="xterm") as terminal:
        terminal.begin("sotbus human feed --follow")
        until(lambda: terminal.shows("[3 requests"))
        scan(desk_site, 3)
        web.send("web", "meanwhile")
        until(lambda: terminal.shows("meanwhile") and "[6 requests" in terminal.screen.partition("meanwhile")[2])
        assert terminal.screen.count(" -> stage@gpu") - terminal.screen.count("\x1b[A") == 1
