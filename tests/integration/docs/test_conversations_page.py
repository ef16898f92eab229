"""The examples of the page about conversations, run in order with the message's own ID."""

from __future__ import annotations

import getpass
import json
import re
import shlex

from support.agents import Bench
from support.conversations import without_frame
from support.doc_examples import API, DESIGN, examples
from support.node_world import NodeWorld
from support.paths import ROOT

PAGE = ROOT / "docs" / "conversations.md"

STAMP = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ")


def test_each_example_prints_what_the_page_says(nodes: NodeWorld) -> None:
    bench = Bench(nodes)
    try:
        api, design = bench.agent(folder="api"), bench.agent(folder="design")
        api.join("api-vm", CLAUDE_CODE_SESSION_ID=API)
        api.hook("prompt", "claude", {"session_id": API}, CLAUDE_CODE_SESSION_ID=API)
        design.run("register", "--conversation", DESIGN, "--label", "design")
        sent = api.run("send", "--json", DESIGN, "may I drop the old table?")[1]
        asked = json.loads(sent)["id"]
        page = PAGE.read_text().replace("alice.vm", f"{getpass.getuser()}.vm")
        found = list(examples(page))
        for command, printed in found:
            status, out, errors = design.run(*shlex.split(command.replace(" ID", f" {asked}"))[1:])
            assert status == 0, command
            assert errors in printed, command
            out = without_frame(out)
            if printed:
                assert STAMP.sub("", out + errors) == STAMP.sub("", printed.replace("id ID", f"id {asked}")), command
        assert len(found) >= 4
        assert out.startswith("replied -> ")
        table = set(re.findall(r"^\| `([a-z ]+)` \|", page, re.MULTILINE))
        assert {line.split("  ")[1].strip() for line in out.splitlines()[1:]} <= table
    finally:
        for agent in bench.agents:
            agent.end()
