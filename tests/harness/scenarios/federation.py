"""Agents on two boxes, which `sotbus link` has linked over loopback."""

import re

from harness.agents import Claude, Codex, unique
from harness.scenario import scenario
from harness.scenarios.mail import MESSAGE_ID
from harness.terminal import wait_until


def linked_box(box):
    """A second box, linked by invitations."""
    far = box.another("far")
    far.set_up()
    invitations = [
        re.search(r"--accept (\S+)", one.sotbus("link", "--invite", "--address", "127.0.0.1", "--port", port))[1]
        for one, port in ((box, "7710"), (far, "7711"))
    ]
    for one, invitation in zip((far, box), invitations, strict=True):
        one.sotbus("link", "--accept", invitation, "--yes")
    wait_until(lambda: box.json("peers")["state"] == far.json("peers")["state"] == "up", "the link is up")
    return far


@scenario()
def codex_asks_claude_on_another_box(box):
    claude, codex = linked_box(box).start(Claude), box.start(Codex)
    question, answer = unique("question"), unique("answer")
    codex.begin_turn()
    assert f"{claude.id}@{claude.box.node_name}" in codex.tool("list")
    claude.expect_idle()
    codex.respond({"tool": f"{codex.tools}__ask", "given": {"to": f"{claude.handle}@far", "text": question}})
    claude.expect_wake(0)
    mail = claude.read_mail()
    assert question in mail
    assert f"{codex.id}@{box.node_name}" in mail
    claude.run(f"sotbus reply {MESSAGE_ID.search(mail)[0]} {answer}")
    claude.end_turn()
    assert answer in codex.next_request().text("tool")


@scenario()
def claude_asks_codex_on_another_box(box):
    codex, claude = linked_box(box).start(Codex), box.start(Claude)
    question, answer = unique("question"), unique("answer")
    claude.begin_turn()
    claude.respond({"run": f"sotbus ask {codex.address} {question}"})
    codex.expect_wake(0)
    mail = codex.read_mail()
    assert question in mail
    codex.tool("reply", id=MESSAGE_ID.search(mail)[0], text=answer)
    codex.end_turn()
    assert answer in claude.next_request().text("tool")
