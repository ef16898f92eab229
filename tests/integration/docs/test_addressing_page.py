"""The examples of the page about addresses, run in order at a node where those sessions are.

Those that need a second node are in test_examples_across_nodes.py.
"""

from __future__ import annotations

import getpass
import shlex
import shutil

from support.agents import Bench
from support.doc_examples import API, DESIGN, REVIEW, examples
from support.node_world import NodeWorld
from support.paths import ROOT

PAGE = ROOT / "docs" / "addressing.md"


def test_each_example_prints_what_the_page_says(nodes: NodeWorld) -> None:
    (nodes.config / "sotbus").mkdir(parents=True, exist_ok=True)
    (nodes.config / "sotbus/vm.toml").write_text(f'[wake]\ncommand = "{shutil.which("true")}"\n')  # they have no hooks
    bench = Bench(nodes)
    try:
        api = bench.agent(folder="api")
        api.join("api-vm", CLAUDE_CODE_SESSION_ID=API)
        assert api.run("status", "working", "fixing the login test", CLAUDE_CODE_SESSION_ID=API)[0] == 0
        design, review = bench.agent(folder="web"), bench.agent(folder="paper")
        assert design.run("register", "--conversation", DESIGN, "--label", "design")[0] == 0
        review.join("paper-vm", CLAUDE_CODE_SESSION_ID=REVIEW)
        assert review.run("leave", CLAUDE_CODE_SESSION_ID=REVIEW)[0] == 0
        assert design.run("service", "register", "guard")[0] == 0
        review.end()
        page = PAGE.read_text().partition("\n## Other nodes")[0].replace("alice.vm", f"{getpass.getuser()}.vm")
        ran = 0
        for command, printed in examples(page):
            _, out, errors = design.run(*shlex.split(command)[1:])
            assert (out + errors).split() == printed.split(), command
            ran += 1
        assert ran >= 6
    finally:
        for agent in bench.agents:
            agent.end()
