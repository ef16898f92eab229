"""The page about HTTP: its commands do what it says, and its tables have every path and every code."""

from __future__ import annotations

import getpass
import json
import re
import shlex
import subprocess

from support.agents import OWN
from support.doc_examples import examples
from support.node_world import NodeWorld
from support.paths import ROOT
from support.tools import require_tool

from sotbus.node.http.errors import STATUSES
from sotbus.node.http.routes import ROUTES

PAGE = ROOT / "docs" / "http.md"

ID = re.compile(r"01[0-9A-Z]{24}")


def test_each_example_prints_what_the_page_says(nodes: NodeWorld) -> None:
    require_tool("curl", "curl")
    (nodes.config / "sotbus").mkdir(parents=True)
    page = PAGE.read_text().replace("alice.vm", f"{getpass.getuser()}.vm")
    (nodes.config / "sotbus" / "vm.toml").write_text("[http]\nsocket = true\n")
    nodes.serve()
    found = [one for one in examples(page) if not one[0].startswith("pip")]
    define = found.pop(0)[0]
    sent = ""
    for command, printed in found:
        script = f'sotbus() {{ {shlex.join(OWN)} "$@"; }}; {define}; {command.replace("/ID", f"/{sent}")}'
        done = subprocess.run(
            ["bash", "-c", script], env=nodes.environ(), cwd=nodes.base, capture_output=True, text=True, check=False
        )
        assert (done.returncode, done.stderr) == (0, ""), command
        sent = next(iter(ID.findall(done.stdout)), sent)
        if printed:
            assert json.loads(ID.sub("", done.stdout)) == json.loads(printed.replace(" ID", ' ""')), command
        else:
            assert "error" not in done.stdout, done.stdout
    assert len(found) == 6


def test_the_tables_list_every_route_and_error_code() -> None:
    page = PAGE.read_text()
    paths = re.findall(r"^\| `([A-Z]+ [^`?]+)` \|", page, re.MULTILINE)
    assert paths == sorted({f"{one.method} {one.path}" for one in ROUTES}, key=paths.index)
    rows = re.findall(r"^\| ([0-9, ]+) \| (.*) \|$", page, re.MULTILINE)
    listed = {
        (int(status), code)
        for found, codes in rows
        for status in found.split(", ")
        for code in re.findall("`([a-z_]+)`", codes)
    }
    for code, status in STATUSES.items():
        assert (status, code) in listed or code in ("no_forward", "peer_rejected", "internal", "inbox_unavailable"), (
            code
        )
