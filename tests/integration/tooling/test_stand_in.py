"""The stand-in for sot-comm 0.7 is independent of sotbus, and two of its boxes exchange mail without it."""

import ast
import subprocess
import sys

import pytest
from support import sot07
from support.paths import SUPPORT
from support.world import MACHINE, until

pytestmark = pytest.mark.quick


def test_the_stand_in_imports_only_the_standard_library():
    nodes = [node for path in (SUPPORT / "sot07").glob("*.py") for node in ast.walk(ast.parse(path.read_text()))]
    names = {alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names}
    names |= {node.module for node in nodes if isinstance(node, ast.ImportFrom) and not node.level}
    assert {name.split(".")[0] for name in names} - sys.stdlib_module_names == {"sot07"}
    assert all(node.level < 2 for node in nodes if isinstance(node, ast.ImportFrom))


def test_two_of_its_boxes_exchange_mail(tmp_path_factory):
    def box(host, **more):
        home = tmp_path_factory.mktemp(host)
        return {
            "HOME": str(home),
            "XDG_RUNTIME_DIR": str(home),
            "SOT_SELF_HOST": host,
            "TEST_MACHINE_ID": MACHINE,
        } | more

    project = tmp_path_factory.mktemp("p", numbered=False)
    hub = box("hub", SOT07_ROWS="ws-1")
    row = hub | {"SOT_WORKSPACE_ID": "ws-1"}
    with sot07.Daemon(hub) as daemon:
        far = box("far", SOT07_HUB=f"unix:{daemon.path}")
        with sot07.Daemon(far, link=far["SOT07_HUB"]):
            until(lambda: daemon.links)
            assert "@p-hub " in sot07.comm(row, project, "join").out
            assert "@p-hub " not in sot07.comm(hub, project, "join").out
            assert sot07.comm(hub, project, "leave", "--name", "p-hub").status == 1
            assert "@p-far " in sot07.comm(far, project, "join").out
            assert sot07.comm(row, project, "send", "@p-far", "down").out == "filed -> @p-far\n"
            assert sot07.comm(far, project, "send", "@p-hub", "up").out == "filed -> @p-hub\n"
            assert "no box knows" in sot07.comm(row, project, "send", "@nobody", "lost").err
    assert sot07.comm(row, project, "poll").out.endswith("[p-far:daemon] up\n")
    assert sot07.comm(row, project, "poll").out == "No new messages.\n"
    polled = subprocess.check_output([sys.executable, "-S", SUPPORT / "sot07", "poll"], cwd=project, env=far, text=True)
    assert polled.endswith("[p-hub:daemon] down\n")
