"""Two joined agents, and the commands of a conversation between them."""

from __future__ import annotations

import json
import re

from support.agents import Agent
from support.subagents import Parent


def send(sender: Agent, to: str, text: str = "question", *options: str) -> str:
    """The ID of a message that was sent."""
    status, out, errors = sender.run("send", "--json", *options, to, text)
    assert status == 0, (out, errors)
    return str(json.loads(out)["id"])


def poll(reader: Parent, *words: str) -> str:
    status, out, errors = reader.run(*(words or ("poll",)), CLAUDE_CODE_SESSION_ID=reader.conversation)
    assert status == 0, errors
    return without_frame(out)


def without_frame(shown: str) -> str:
    """The output of an agent's poll, without its first and last line."""
    return re.sub(r"(?m)^(End of )?\d+ (new message|part of).*\n", "", shown)


def states(asker: Agent, message_id: str) -> list[str]:
    status, out, errors = asker.run("message", message_id, "--json")
    assert status == 0, errors
    return [fact["state"] for fact in json.loads(out)["facts"]]
