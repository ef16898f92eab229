"""Nothing private is in the bytes that another user's node gets, from a hub or through it from a spoke.

A box of the same user gets no mail, last words or dialogs unless it has the right ``oversee``.
"""

import json
import subprocess
import sys
import time
from contextlib import ExitStack
from types import SimpleNamespace
from uuid import uuid4

import pytest
import trio
from sotbus_claude.session_files import _pid_domain
from support.federation import TALK, Member
from support.world import until
from support.zmq_ends import Node, serving, until_up

from sotbus.config import peers_edit
from sotbus.config.peers import Peer
from sotbus.links import public
from sotbus.machine.processes import start_ticks
from sotbus.node.handlers import table
from sotbus.plugin.defaults import shared_files
from sotbus.state.messages.lines import new_ulid
from sotbus.state.values import CallerKind
from sotbus.testing import FakeInbound
from sotbus.wire import link_frames
from sotbus.wire.releases import OLDEST_LINKED

EVE = "eve.far"

FIELDS = ("prompt", "title", "folder", "summary", "job", "exception", "mail", "words", "dialog")
PROMPT, TITLE, FOLDER, SUMMARY, JOB, EXCEPTION, MAIL, WORDS, DIALOG = SECRETS = [f"secret-{field}" for field in FIELDS]

OVERSEEN = {
    "feed": [{"query": json.dumps({"reader": EVE})}],
    "jobs": [{}],
    "pause": [{"action": "resume", "everyone": True}],
    "sotbus.show": [{"address": "done"}, {"address": "asking"}],
    "sotbus.words": [{}],
}
"""Valid arguments for each operation that the right ``oversee`` opens."""

SERVICE = f"""
import sotbus.sync
from sotbus.errors import PublicError

def handle(request):
    raise PublicError("too far") if request.text == "public" else ValueError("{EXCEPTION}")

with sotbus.sync.open_bus("stage") as bus:
    print("ready", flush=True)
    bus.serve(handle)
"""


class Conversation:
    """A Claude Code in a secret folder, whose conversation has a secret title."""

    def __init__(self, site, handle):
        self.id = str(uuid4())
        self.member = Member(site, "claude", f"{FOLDER}-{handle}")
        site.agents.append(self.member)
        self._environ = {"CLAUDE_CODE_SESSION_ID": self.id, "SOT_COMM_NAME": handle}
        self.hook("start")
        pid = self.member.process.pid
        state = {"pid": pid, "procStart": start_ticks(pid), "pidDomain": _pid_domain(), "sessionId": self.id}
        folder = site.base / ".claude" / "sessions"
        folder.mkdir(parents=True, exist_ok=True)
        (folder / f"{pid}.json").write_text(json.dumps(state | {"name": TITLE, "nameSource": "user"}))
        self.run("resolve", f"{TITLE}@{site.name}")  # the node then looks for new names
        assert TITLE in self.ok("recipients", "--name", self.id)

    def hook(self, event, **given):
        self.member.hook(event, "claude", {"session_id": self.id, **given}, **self._environ)

    def run(self, *words):
        return self.member.run(*words, **self._environ)

    def ok(self, *words):
        status, out, errors = self.run(*words)
        assert status == 0, (words, out, errors)
        return out


def make_sites(federation, *names):
    """Make boxes whose nodes follow the names of Claude Code's conversations."""
    sites = list(map(federation.site, names))
    for site in sites:
        site.plugins.append("claude")
    return sites


def plant_secrets(site, stack):
    """Give a box conversations that are closed, failed, idle and blocked, a failing service and an unusable inbox."""
    closed = Conversation(site, "old")
    closed.hook("turn-end", last_assistant_message=WORDS)
    closed.member.end()
    done = Conversation(site, "done")
    done.hook("turn-end", last_assistant_message=WORDS)
    asking = Conversation(site, "asking")
    asking.hook("prompt")
    asking.hook("blocked", hook_event_name="PermissionRequest", tool_name="Bash", tool_input={"command": DIALOG})
    api = Conversation(site, "api")
    api.hook("prompt", prompt=PROMPT)
    api.ok("status", "working", SUMMARY)
    api.ok("track", "--name", JOB, f"pid:{site.process.pid}")
    mail = json.loads(api.ok("send", "--json", "human", MAIL))["id"]
    api.hook("turn-abort", hook_event_name="StopFailure", error="rate_limit", error_details=PROMPT)

    log = site.base / "stage.log"
    output = stack.enter_context(log.open("w"))
    command = [sys.executable, "-c", SERVICE]
    program = stack.enter_context(
        subprocess.Popen(command, env=site.environ(), cwd=site.base, stdout=output, stderr=output)
    )
    stack.callback(program.kill)
    site.agent("broken")
    inbox = site.home / "inbox" / "broken.jsonl"
    inbox.unlink(missing_ok=True)
    inbox.mkdir()
    until(log.read_text)
    return SimpleNamespace(site=site, node=site.name, api=api, closed=closed, done=done, mail=mail, log=log)


class Colleague:
    """Eve's hub, which is a transport in this process. ``got`` has every frame that it has received."""

    def __init__(self, hub):
        self._hub = hub
        self._node = Node("eve", "far")
        self._transport = self._node.to(Peer(hub.user, hub.host, hub.key.public, address=hub.address))
        self.got = []
        self.mail = []

    def be_trusted(self, *more_rights, **keys):
        entry = Peer("eve", "far", self._node.key.public, allow=(*TALK, *more_rights), **keys)
        peers_edit.put(shared_files, self._hub.peers_file, entry)

    def link_all_boxes(self):
        self.be_trusted("oversee", view=False)  # without same_user, that right has no effect
        self._hub.grant_all_boxes(self._node)

    def run(self, work):
        async def main():
            async with serving(self._transport, FakeInbound(self._answer)) as inbound:
                await until_up(inbound, self._hub.name)
                await trio.to_thread.run_sync(lambda: self._hub.until_links(EVE, up=True))
                await trio.to_thread.run_sync(work)

        trio.run(main)

    async def _answer(self, _peer, frame):
        self.got.append(frame.decode())
        request = link_frames.decode_request(frame)
        if request.op == "send":
            self.mail.append(request.payload)
        desk = {"kind": "service", "address": f"desk@{EVE}", "live": True, "label": "", "parked": False}
        results = {
            "hello": {"version": OLDEST_LINKED},
            "send": {"outcome": "delivered", "id": "x", "to": desk},
            "ack": {"ids": []},
            "recipients": {"recipients": [desk]},
        }
        return link_frames.encode_response({"ok": True, **results.get(request.op, {})})

    def ask(self, op, **payload):
        """Make a request from the thread of :meth:`run`, and return the response's payload."""
        request = link_frames.encode_request(op, payload, 20)
        frame = trio.from_thread.run(self._transport.request, self._hub.name, request, 20)
        self.got.append(frame.decode())
        return link_frames.decode_response(frame)

    def send(self, to, text="question", **fields):
        sotbus = origin(id=new_ulid(time.time(), EVE), **fields)
        return self.ask("send", to=to, text=text, sotbus=sotbus, describe=True, all_boxes=True)

    def send_to_title(self, node):
        """Guess the title. The error's echo of that word is no leak."""
        response = self.send(f"{TITLE}@{node}")
        self.got[-1] = self.got[-1].replace(f"unknown recipient {TITLE}", "")
        return response

    def reply_to(self, sent):
        [reply] = until(lambda: [mail for mail in self.mail if mail["sotbus"].get("re") == sent["id"]])
        return reply


def origin(**fields):
    return {"origin": {"kind": "service", "id": "desk", "node": EVE}, **fields}


def use_send(eve, box):
    for name in ("api", box.api.id):
        assert eve.send(f"{name}@{box.node}")["recipient"]["name"] == "api"
    assert eve.send(f"{box.closed.id}@{box.node}")["outcome"] == "queued"
    assert eve.send_to_title(box.node)["code"] == "not_found"
    assert eve.send(f"secret-titl@{box.node}")["code"] == "not_found"  # no suggestion follows
    assert eve.send(f"broken@{box.node}")["code"] == "file_failed"
    for text, error in (("private", "error: ValueError"), ("public", "error: PublicError: too far")):
        assert eve.reply_to(eve.send(f"stage@{box.node}", text, ask=True))["text"] == error
    assert EXCEPTION in box.log.read_text()


def use_message(eve, box):
    for name in ("api", "done", "asking", box.closed.id):
        sent = eve.send(f"{name}@{box.node}")
        receipt = eve.ask("message", sotbus=origin(id=sent["id"]), recipient=True, withdraw=True)
        assert (receipt["state"], "recipient" in receipt) == ("filed", True)
    assert "error" in eve.ask("message", sotbus=origin(id=box.mail), recipient=True)


def use_ack(eve, box):
    """Let the agent write, acknowledge and reply, and answer it by the name that the colleague has got."""
    box.api.ok("send", f"desk@{EVE}", "hello")
    hello = eve.mail[-1]["sotbus"]
    assert hello["origin"]["label"] == "api"
    assert eve.ask("ack", sotbus=origin(re=hello["id"]), got="desk")["ok"]
    reply = origin(id=new_ulid(time.time(), EVE), re=hello["id"])
    assert eve.ask("send", to="", text="reply", sotbus=reply, got="desk", describe=True)["ok"]
    sent = eve.send(f"{hello['origin']['label']}@{box.node}")
    box.api.ok("ack", sent["id"])
    box.api.ok("reply", sent["id"], "answer")
    assert eve.reply_to(sent)["sotbus"]["origin"]["label"] == "api"
    assert "error" in eve.ask("ack", sotbus=origin(re=box.mail), got="human")


def get_job_notice(eve, box):
    """Let the agent have the end of another job reported to the colleague."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as job:
        box.api.ok("track", "--to", f"desk@{EVE}", "--name", box.node, f"pid:{job.pid}")
    until(lambda: any(mail["sotbus"].get("notice", {}).get("name") == box.node for mail in eve.mail))


def use_listing(eve, op, **more):
    rows = eve.ask(op, status="all", states=True, **more).get("recipients", [])
    for word in ("secret", FOLDER, TITLE):
        for status in ("all", "parked", "live"):
            found = eve.ask(op, status=status, name=word, states=True, **more)
            assert (found.get("recipients", []), found.get("omitted", 0)) == ([], 0)
    return {row["address"]: row for row in rows}


def use_recipients(eve, box):
    for node in ("", box.node):
        use_listing(eve, "recipients", node=node)
    for named in (False, True):
        assert eve.ask("recipients", to=TITLE, named=named)["recipients"] == []
        eve.ask("recipients", to=box.api.id, named=named)


def use_all_recipients(eve, box):
    rows = use_listing(eve, "all_recipients", hub="bob.fs")
    assert rows[f"{box.api.id}@{box.node}"]["label"] == "api"
    assert f"{box.closed.id}@{box.node}" in rows


def oversee(eve, box):
    """Request each operation for the person, and return the error codes. A success has None."""
    requests = [(operation, arguments) for operation, rows in OVERSEEN.items() for arguments in rows]
    for operation, arguments in requests:
        assert eve.ask(operation, **arguments)["code"] in ("op_denied", "unknown_op")
    wrapped = [{"operation": operation, "arguments": arguments} for operation, arguments in requests]
    return {eve.ask("oversee", node=box.node, **request).get("code") for request in wrapped}


def use_oversee(eve, box):
    assert oversee(eve, box) == {"op_denied"}


def refused(op, **payload):
    def use(eve, box):
        assert eve.ask(op, **{"node": box.node} | payload)["code"] in ("op_denied", "unknown_op")

    return use


CASES = {
    "hello": lambda eve, _: eve.ask("hello", role="peer"),
    "send": use_send,
    "message": use_message,
    "ack": use_ack,
    "recipients": use_recipients,
    "all_recipients": use_all_recipients,
    "comm.file": refused("comm.file", to="api", text="text", **{"from": "eve"}),
    "file_for_guest": refused("file_for_guest", name="eve", to="api", text="text", sotbus=origin(id="x")),
    "moved": refused("moved", session="x", action="file", body={}),
    "holder": refused("holder", handle="api", id="x"),
    "spokes": refused("spokes"),
    "spoke_matches": refused("spoke_matches", to=TITLE),
    "names_changed": refused("names_changed"),
    "box": refused("box", work="all"),
    "spoke_boxes": refused("spoke_boxes", work="all"),
    "oversee": use_oversee,
    "name_hint": refused("name_hint", name="secret-titl"),
    "spoke_hints": refused("spoke_hints", name="secret-titl"),
}


@pytest.mark.quick
def test_every_operation_of_a_peer_has_a_case():
    shared = {name for name, operation in table.OPERATIONS.items() if operation.callers & table.NODES}
    assert CASES.keys() == shared | table.PEER_OPERATIONS.keys()
    assert CASES.keys() >= public.REQUESTS.keys() | public.RESULTS.keys()
    assert OVERSEEN.keys() == {
        name for name, operation in table.OPERATIONS.items() if CallerKind.OVERSEER in operation.callers
    }


@pytest.mark.promise("peer rights")
def test_a_colleague_finds_no_secret_on_a_hub_or_its_spoke(federation):
    hub, spoke = make_sites(federation, "bob.fs", "bob.gpu")
    federation.star(hub, spoke)
    eve = Colleague(hub)
    eve.link_all_boxes()
    for site in (hub, spoke):
        site.more_config += "[limits]\npeer_per_min = 100000\n"
        site.start()
    hub.process.until_said("READY=1")
    spoke.until_linked()

    def work():
        for box in boxes:
            for use in CASES.values():
                use(eve, box)
            get_job_notice(eve, box)
        for secret in (*SECRETS, str(hub.base.parent), "usage limit"):
            assert [frame for frame in eve.got if secret in frame] == []

        # The same requests show the secrets to a box of the same user, so they were planted where a leak would be.
        hub.grant_all_boxes()
        eve.be_trusted(same_user=True)
        hub.process.reload()
        eve.ask("recipients", states=True)
        sent = eve.ask("send", to="api", text="text", sotbus=origin(id=new_ulid(time.time(), EVE)))
        eve.ask("message", sotbus=origin(id=sent["id"]), recipient=True)
        eve.ask("send", to="broken", text="text", sotbus=origin(id=new_ulid(time.time(), EVE)))
        eve.reply_to(eve.ask("send", to="stage", text="text", sotbus=origin(id=new_ulid(time.time(), EVE))))
        for secret in (TITLE, FOLDER, SUMMARY, JOB, EXCEPTION, str(hub.base.parent), "usage limit"):
            assert secret in "".join(eve.got)

    with ExitStack() as stack:
        boxes = [plant_secrets(site, stack) for site in (hub, spoke)]
        eve.run(work)


def ask_until_the_turn_ends(eve, boxes):
    """Ask an agent on each box that answers only on its screen, and wait for the receipts that say so."""
    questions = []
    for box in boxes:
        questions.append(eve.send(f"done@{box.node}", ask=True)["id"])
        box.done.hook("prompt")
        box.done.ok("poll")
        box.done.hook("turn-end", last_assistant_message=WORDS)
        box.done.hook("turn-end", stop_hook_active=True)  # after the reminder

    def has_ended(question):
        return eve.ask("message", sotbus=origin(id=question), recipient=True)["state"] == "turn_ended"

    until(lambda: all(map(has_ended, questions)))


def use_own_rights(eve, box):
    """Make the requests that tell a box of the same user about sessions, with or without the right ``oversee``."""
    use_message(eve, box)
    assert eve.ask("recipients", status="all", states=True, node="" if box.node == "bob.fs" else box.node)["ok"]
    for work in ("", "all"):
        assert eve.ask("box", work=work)["ok"]
        assert eve.ask("spoke_boxes", work=work, wait_s=10.0)["ok"]
    for name in ("done", "asking"):
        assert eve.ask("spoke_matches", to=name)["ok"]
        assert eve.ask("name_hint", name=name)["ok"]
        assert eve.ask("spoke_hints", name=name)["ok"]


@pytest.mark.slow
def test_an_own_box_finds_no_mail_words_or_dialog_unless_each_entry_grants_oversight(federation):
    hub, spoke = make_sites(federation, "bob.fs", "bob.gpu")
    federation.star(hub, spoke)
    eve = Colleague(hub)
    as_own_spoke = {"role": "linked", "same_user": True}
    eve.be_trusted("forward", **as_own_spoke)
    hub.more_config += "[limits]\npeer_per_min = 100000\n"
    for site in (hub, spoke):
        site.start()
    hub.process.until_said("READY=1")
    spoke.until_linked()

    def take_found():
        """Return the secrets for the person that have arrived since the last call."""
        frames = "".join(eve.got)
        eve.got.clear()
        return {secret for secret in (MAIL, WORDS, DIALOG) if secret in frames}

    def work():
        on_hub, on_spoke = boxes
        ask_until_the_turn_ends(eve, boxes)
        for box in boxes:
            use_own_rights(eve, box)
            use_oversee(eve, box)
        assert take_found() == set()

        spoke.trust(hub, role="hub", allow=(*TALK, "relayed"), same_user=True, default_route=True)
        eve.be_trusted("forward", "oversee", **as_own_spoke)
        hub.process.reload()
        use_oversee(eve, on_spoke)
        assert take_found() == set()
        assert oversee(eve, on_hub) == {None}
        assert take_found() == {MAIL, WORDS, DIALOG}

        spoke.trust(hub, role="hub", allow=(*TALK, "relayed", "oversee"), same_user=True, default_route=True)
        assert oversee(eve, on_spoke) == {None}
        assert take_found() == {MAIL, WORDS, DIALOG}

    with ExitStack() as stack:
        boxes = [plant_secrets(site, stack) for site in (hub, spoke)]
        eve.run(work)


def test_own_boxes_see_a_title_through_their_hub(federation):
    hub, here, there = make_sites(federation, "bob.fs", "bob.ws", "bob.gpu")
    federation.star(hub, here, there)
    federation.start()
    reader, api = here.agent("reader"), Conversation(there, "api")
    assert TITLE in reader.ok("recipients", "--name", "title")
    assert TITLE in reader.run("send", f"{TITLE}@gpu", "question")[2]
    api.ok("send", "reader@ws", "text")
    assert [line["sotbus"]["origin"]["label"] for line in reader.mail()] == [TITLE]


def test_a_colleague_sees_a_title_once_it_is_registered_and_no_ambiguity_before(federation):
    ann, bob = make_sites(federation, "ann.desk", "bob.gpu")
    federation.link(ann, bob)
    federation.start()
    asker, api, _ = ann.agent("asker"), Conversation(bob, "api"), Conversation(bob, "web")
    for to in (TITLE, f"{TITLE}@bob.gpu"):
        assert asker.send(to)["error"] == "not_found"
    api.ok("register", "--label", TITLE)
    api.hook("turn-end")
    assert asker.send(TITLE)["to"]["address"] == f"{api.id}@bob.gpu"
    assert asker.ok("recipients").count(TITLE) == 1
