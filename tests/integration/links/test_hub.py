"""A node as the hub of sot-comm boxes, which the stand-in plays. tests/netns has the same over ssh."""

import json
import signal
import threading
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

import pytest
from support import sot07
from support.federation import Federation
from support.world import MACHINE, WAIT_S, until

from sotbus.folder.registry.handles import is_handle


class SotBox:
    """A sot-comm box with one session, whose handle is ``p-HOST``."""

    def __init__(self, hub, host, **more):
        home = hub.runtime / host
        (home / "p").mkdir(parents=True)
        home.chmod(0o700)
        self.name, self.handle, self.project = f"sotd-{host}", f"p-{host}", home / "p"
        self.env = {"HOME": str(home), "XDG_RUNTIME_DIR": str(home), "SOT_SELF_HOST": host, "TEST_MACHINE_ID": MACHINE}
        self.env |= {"SOT07_HUB": f"unix:{hub.socket}", "SOT07_REDIAL_S": "0.01", "SOT07_PING_S": "20", **more}
        self._hub = hub
        assert self.run("join").status == 0

    @contextmanager
    def linked(self):
        with sot07.Daemon(self.env, link=self.env["SOT07_HUB"]) as self.daemon:
            until(lambda: self.link().get("up"))
            yield self
        until(lambda: not self.link().get("up"))

    def link(self):
        return next((link for link in self._hub.state()["links"] if link["node"] == self.name), {})

    def run(self, *words):
        return sot07.comm(self.env, self.project, *words)

    def mail(self):
        """The sender and the text of each new message."""
        lines = [line.split(" ", 2) for line in self.run("poll").out.splitlines() if line.startswith("[")]
        return [(sender.strip("[]").removesuffix(":daemon"), text) for _, sender, text in lines]


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    """A hub and a linked sotbus box, each with an agent, and two sot-comm boxes, of which one speaks protocol 3."""
    with ExitStack() as stack:
        federation = Federation(tmp_path_factory.mktemp("lab"), stack)
        hub, gpu = federation.site("ann.hub"), federation.site("ann.gpu")
        federation.star(hub, gpu)
        federation.start()
        far, old = SotBox(hub, "far"), SotBox(hub, "old", SOT07_PROTOCOL="3")
        for box in (far, old):
            stack.enter_context(box.linked())
        yield SimpleNamespace(hub=hub, gpu=gpu, far=far, old=old, ann=hub.agent("ann"), bob=gpu.agent("bob"))


@contextmanager
def before_answer(box, action):
    box.daemon.before_answer = action
    try:
        yield
    finally:
        box.daemon.before_answer = lambda _: None


@pytest.mark.quick
def test_plain_mail_crosses_between_every_two_boxes(lab):
    for agent, handle in ((lab.ann, "ann"), (lab.bob, "bob")):
        assert agent.ok("send", "@p-far", "down") == "filed -> @p-far"
        assert lab.far.mail() == [(handle, "down")]
        assert lab.far.run("send", f"@{handle}", "up").out == f"filed -> @{handle}\n"
        assert [(line["from"], line["msg"]) for line in agent.mail()] == [("p-far", "up")]
    for sender, recipient in ((lab.far, lab.old), (lab.old, lab.far)):
        assert sender.run("send", f"@{recipient.handle}", "across").status == 0
        assert recipient.mail() == [(sender.handle, "across")]
    assert lab.far.run("send", "@nobody", "x").err == "FAILED -> @nobody: no box knows that handle: nobody\n"
    assert [{frame["v"] for frame in box.daemon.received} for box in (lab.far, lab.old)] == [{4}, {3}]


def test_node_shows_the_links(lab):
    lab.far.run("send", "@nobody", "x")
    link = lab.far.link()
    assert (link["role"], link["up"], link["asked_per_s"] > 0, link["taken_per_s"] > 0) == ("link", True, True, True)
    assert "sotd-far (link, incoming): up for " in lab.hub.command("node").stdout


@pytest.mark.slow_variants
@pytest.mark.parametrize("asker", ["bob", "ann"])
def test_ask_says_that_it_was_sent_and_that_no_reply_can_return(lab, asker):
    status, _, errors = getattr(lab, asker).run("ask", "@p-far", "well?")
    assert status == 75
    assert "was sent, but no reply can return" in errors
    assert "far, which runs sot-comm" in errors
    assert lab.far.mail() == [(asker, "well?")]


@pytest.mark.slow
@pytest.mark.parametrize("asker", ["bob", "ann"])
def test_expect_says_so_too_and_the_receipt_ends_at_filed(lab, asker):
    agent = getattr(lab, asker)
    sent = agent.send("@p-far", "well?", "--expect", "1h")
    assert (sent["outcome"], "sot-comm" in sent["no_reply"]) == ("delivered", True)
    facts = agent.json("message", sent["id"])["facts"]
    assert [fact["state"] for fact in facts] == ["filed", "unknown"]
    assert "sotd-far is not a sotbus node" in facts[1]["by"]
    assert "far runs sot-comm" in agent.run("send", "p-far@far", "by address")[2]
    assert lab.far.mail() == [(asker, "well?")]


@pytest.mark.slow
def test_a_sender_without_a_handle_gets_a_name_that_sot_comm_accepts(lab):
    lab.bob.ok("send", "--from", "ci", "@p-far", "built")
    ((sender, _),) = lab.far.mail()
    assert is_handle(sender)
    assert "ci" in sender.split("--")


@pytest.mark.slow_variants
@pytest.mark.parametrize(("sender", "option"), [("ann", "--id"), ("bob", "--key"), ("bob", "--id"), ("ann", "--key")])
def test_a_repeat_is_not_filed_again(lab, sender, option):
    for _ in range(2):
        getattr(lab, sender).ok("send", option, sender + option, "@p-far", "once")
    assert lab.far.mail() == [(sender, "once")]


@pytest.mark.never_rerun
def test_a_link_that_is_cut_during_an_offer_gives_an_unknown_outcome_and_one_copy(lab):
    with before_answer(lab.far, lambda _: lab.far.daemon.uplink.cut()):
        first = lab.ann.send("@p-far", "cut", "--id", "cut")
    until(lambda: lab.far.link()["up"])
    again = lab.ann.send("@p-far", "cut", "--id", "cut")
    assert (first["outcome_unknown"], again["outcome_unknown"]) == (True, True), (first, again)
    assert lab.far.mail() == [("ann", "cut")]


@pytest.mark.slow
def test_a_box_that_freezes_during_an_offer_gives_an_unknown_outcome(lab):
    thawed = threading.Event()
    with before_answer(lab.far, lambda _: thawed.wait(WAIT_S)):
        result = lab.bob.send("@p-far", "frozen")
        thawed.set()
    assert result["outcome_unknown"] is True, result
    assert lab.far.mail() == [("bob", "frozen")]


def test_a_box_whose_link_is_down_is_named_and_its_mail_can_be_sent_again(lab):
    away = SotBox(lab.hub, "away")
    with away.linked():
        pass
    refusal = lab.ann.send("@p-away", "later", "--id", "later")
    assert (refusal["error"], refusal.get("outcome_unknown", False)) == ("not_here", False)
    assert "no link is up to sotd-away" in lab.far.run("send", "@p-away", "x").err
    with away.linked():
        assert lab.ann.send("@p-away", "later", "--id", "later")["outcome"] == "delivered"
        assert away.mail() == [("ann", "later")]


@pytest.mark.slow
def test_peers_and_doctor_name_a_box_whose_link_is_down(lab):
    with SotBox(lab.hub, "off").linked():
        pass
    listed = lab.hub.command("peers").stdout
    assert "sotd-far (runs sot-comm, and takes only mail to @handles): up\n" in listed
    assert "sotd-off (runs sot-comm, and takes only mail to @handles): down: " in listed
    assert "sotd-" not in lab.hub.command("peers", "--json").stdout
    (check,) = (check for check in json.loads(lab.hub.command("doctor", "--json").stdout) if check["name"] == "node")
    assert ("sotd-off (" in check["text"], "sotd-far" in check["text"]) == (True, False)
    assert (check["status"], "its sotd" in check["remedy"]) == ("ok", True)  # a warning


@pytest.mark.never_rerun
@pytest.mark.slow
@pytest.mark.parametrize("host", ["gpu", "twin"], ids=["on one box", "on two boxes"])
def test_a_comm_folder_that_both_programs_serve_gets_one_copy(lab, host):
    both = SotBox(lab.hub, host, SOT_COMM_HOME=str(lab.gpu.home))
    with both.linked():
        for handle in (both.handle, "bob"):
            lab.ann.ok("send", f"@{handle}", "single")
    assert both.mail() == [("ann", "single")]
    assert [line["msg"] for line in lab.bob.mail()] == ["single"]


@pytest.mark.never_rerun
@pytest.mark.slow
def test_a_hub_that_was_killed_remembers_its_boxes_and_their_mail(lab):
    away = SotBox(lab.hub, "kept")
    with away.linked():
        lab.ann.ok("send", "--id", "kept", "@p-kept", "once")
    lab.ann.send("@ann", "this commits the outcome too", "--id", "commit")
    lab.hub.process.end(signal.SIGKILL)
    lab.hub.start()
    lab.hub.process.until_said("READY=1")
    lab.hub.until_links("sotd-far", "sotd-old", "ann.gpu", up=True)
    assert away.link()["up"] is False
    assert "sotd-kept" in json.dumps(lab.ann.send("@p-kept", "new"))
    with away.linked():
        lab.ann.ok("send", "--id", "kept", "@p-kept", "once")
    assert away.mail() == [("ann", "once")]
    lab.ann.mail()


@pytest.mark.slow
def test_a_link_to_a_node_that_is_not_the_hub_is_a_fault(lab):
    with SotBox(lab.gpu, "lost").linked() as lost:
        assert "ann.hub" in lost.link()["fault"]
