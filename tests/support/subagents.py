"""An agent that reports its subagents to the node."""

from __future__ import annotations

import json
import sys
from typing import Any

from support.agents import ASK, Agent, Bench, U
from support.node_world import NodeWorld


class Parent(Agent):
    """A joined session of Claude Code, whose hooks speak for its subagents."""

    def __init__(self, nodes: NodeWorld, name: str, conversation: str) -> None:
        super().__init__(nodes, "claude", name)
        self.path = str(nodes.socket.parent / "agent.sock")
        self.conversation = conversation
        self.join(name, CLAUDE_CODE_SESSION_ID=conversation)

    def ask(self, op: str, **payload: str) -> dict[str, Any]:
        """The node's response to a request that a hook makes."""
        status, out, errors = self.command(sys.executable, "-c", ASK, self.path, op, json.dumps(payload))
        assert status == 0, errors
        response: dict[str, Any] = json.loads(out)
        return response


def parent(bench: Bench, name: str = "one", conversation: str = U) -> Parent:
    made = Parent(bench.nodes, name, conversation)
    bench.agents.append(made)
    return made
