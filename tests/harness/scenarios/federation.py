"""Agents on two boxes, which `sotbus link` has linked over loopback."""

import os
import re

from harness.agents import Claude, Codex, unique
from harness.scenario import scenario
from harness.scenarios.mail import MESSAGE_ID
from harness.terminal import wait_until
from support.sshd import Sshd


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


def hub_and_spoke(box, user, hosts, port):
    """Set up and link one person's two boxes. The sandbox has a single account, so the config names the user."""
    hub, spoke = boxes = [box.another(host) for host in hosts]
    for other, host in zip(boxes, hosts, strict=True):
        config = other.home.path / f".config/sotbus/{host}.toml"
        config.parent.mkdir(parents=True)
        config.write_text(f'[node]\nuser = "{user}"\n[wake]\ntext = true\n')
        other.set_up()
    with Sshd(hub.home.path / "sshd", hub.environ) as sshd:
        path = f"{sshd.bin}{os.pathsep}{spoke.environ['PATH']}"
        spoke.run("sotbus", "link", hosts[0], "--address", "127.0.0.1", "--port", port, "--yes", environ={"PATH": path})
    assert spoke.json("peers")["role"] == "hub"
    return hub, spoke


@scenario()
def claude_asks_claude_of_a_colleague(box):
    """Both are on spokes, so the mail passes two hubs."""
    anns_hub, anns_spoke = hub_and_spoke(box, "ann", ("fs1", "ws1"), "7710")
    bobs_hub, bobs_spoke = hub_and_spoke(box, "bob", ("fs2", "gpu1"), "7711")
    hubs = (anns_hub, bobs_hub)
    invitations = box.home.path / "lab.txt"
    invitations.write_text("".join(hub.sotbus("link", "--invite", "--address", "127.0.0.1") for hub in hubs))
    for hub in hubs:
        hub.sotbus("link", "--accept-file", invitations, "--all-boxes", "--yes")
    asker, worker = anns_spoke.start(Claude), bobs_spoke.start(Claude)
    wait_until(lambda: anns_spoke.recipient(worker.id), "the colleague's agent is listed")

    worker.expect_idle()
    own = bobs_hub.send(worker.address)
    worker.expect_wake(0)
    assert own in worker.given_mail(), "its own user's text must come with the wake, over the same link"
    worker.end_turn()

    question, answer = unique("question"), unique("answer")
    asker.begin_turn()
    assert worker.address in asker.tool("list")
    asker.respond({"run": f"sotbus ask {worker.address} {question}"})
    worker.expect_wake(1)
    assert question not in worker.request.text()
    mail = worker.run("sotbus poll")
    assert f"{asker.id}@ann.ws1] {question}" in mail
    worker.run(f"sotbus reply {MESSAGE_ID.search(mail)[0]} {answer}")
    worker.end_turn()
    assert worker.given_mail() == ""
    assert answer in asker.next_request().text("tool")
