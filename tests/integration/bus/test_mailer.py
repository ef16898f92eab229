"""How a message travels: through the node from every interface, and as plain mail only where no node can carry it."""

import pickle
import signal

import pytest
from support.bus.bus import enter
from support.world import held, until

import sotbus
from sotbus import errors
from sotbus.bus import mailer
from sotbus.client import node as node_client
from sotbus.sync import open_bus

SOT_COMM_KEYS = ["from", "to", "repo", "msg", "ts"]


@pytest.fixture
def site(federation):
    made = federation.site("ann.desk")
    made.more_config = "[limits]\nsender_per_min = 5"
    federation.start()
    return made


@pytest.fixture
def node(nodes, monkeypatch):
    running = nodes.serve()
    enter(nodes, monkeypatch)
    return running


def read(bus):
    with bus.poll(wait_s=10) as messages:
        return list(messages)


@pytest.mark.quick
def test_mail_for_a_handle_is_answered_muted_and_limited_like_any_other(site):
    alice, bob = site.agent("alice"), site.agent("bob")
    assert alice.run("send", "@bob", "one")[1] == "  filed -> @bob\n"
    (line,) = bob.mail()
    assert list(line) == [*SOT_COMM_KEYS, "sotbus"]
    assert (line["from"], line["to"], line["repo"]) == ("alice", "bob", "project0")
    assert alice.json("message", line["sotbus"]["id"])["state"] == "shown"
    bob.ok("reply", line["sotbus"]["id"], "two")
    assert [reply["msg"] for reply in alice.mail()] == ["two"]

    bob.ok("mute", "alice")
    status, out, problems = alice.run("send", "@bob", "muted")
    assert (status, out) == (1, "")
    assert problems.startswith("FAILED -> @bob: the recipient has muted you")
    assert bob.mail() == []
    bob.ok("unmute", "alice")
    until(lambda: alice.run("send", "@bob", "again")[0] == errors.EX_TRY_AGAIN)


def test_sot_comms_own_send_and_a_broadcast_stay_plain(site):
    alice, bob = site.agent("alice"), site.agent("bob")
    bob.ok("mute", "alice")
    assert alice.run("comm", "send", "@bob", "one") == (0, "  filed -> @bob\n", "")
    alice.ok("send", "--broadcast", "two")
    assert [list(line) for line in bob.mail()] == [SOT_COMM_KEYS] * 2


def test_mail_for_ones_own_handle_counts_as_unread(node):
    with open_bus("solo") as bus:
        bus.send("@solo", "remember")
        assert [message.unread for message in read(bus)] == [True]


def test_a_script_needs_no_join(site):
    bob = site.agent("bob")
    for options in ((), ("--from", "cron")):
        assert site.command("send", *options, "@bob", "x").stdout == "  filed -> @bob\n"
    lines = bob.mail()
    assert [line["sotbus"]["origin"]["label"] for line in lines] == ["script", "cron"]
    assert all(line["sotbus"]["id"] for line in lines)


def test_a_handle_that_the_node_cannot_verify_is_kept_as_the_sender(site):
    bob = site.agent("bob")
    site.join("alice")
    site.amend("alice", pid=1, start=1)
    done = site.sotbus("alice", "send", "@bob", "x")
    assert (done.returncode, done.stdout) == (0, "  filed -> @bob\n"), done.stderr
    (line,) = bob.mail()
    assert (list(line), line["from"], line["repo"]) == (SOT_COMM_KEYS, "alice", "daemon")


def test_a_service_answers_a_send_to_its_handle(node):
    with open_bus("shouter") as shouter, open_bus("asker") as asker:
        sent = asker.send("@shouter", "hello")
        assert (sent.to, sent.outcome) == ("shouter", "filed")
        read(shouter)[0].reply("HELLO")
        assert [(reply.re, reply.text) for reply in read(asker)] == [(sent.id, "HELLO")]
        assert asker.receipt(sent.id).state == "replied"
        assert sotbus.send("@shouter", "hello").id


def test_a_bus_follows_its_node_as_it_stops_and_starts(nodes, node, monkeypatch):
    monkeypatch.setattr(mailer, "ABSENT_S", 0)
    with open_bus("a") as a, open_bus("b") as b:
        assert all(a.send("@b", text).id for text in ("one", "two"))
        node.end()
        assert not a.send("@b", "three").id
        assert not sotbus.send("@b", "four").id
        one, *_ = read(b)
        assert not one.reply("no node carries this").id
        assert [message.text for message in read(a)] == ["no node carries this"]
        nodes.serve()
        assert a.send("@b", "five").id


def test_nothing_is_appended_after_a_timeout(nodes, node, monkeypatch):
    nodes.join("b")
    monkeypatch.setattr(node_client, "wait_for", lambda _: 0.2)
    node.tell(signal.SIGSTOP)
    with pytest.raises(errors.Refused) as raised:
        sotbus.send("@b", "x")
    assert raised.value.outcome_unknown
    assert nodes.lines("b") == []


@pytest.mark.slow_variants
@pytest.mark.parametrize("has_node", [True, False])
def test_an_error_has_the_same_class_with_and_without_a_node(nodes, monkeypatch, has_node):
    nodes.join("locked", "stale")
    nodes.amend("stale", pid=1, start=1, last_seen="2020-01-01T00:00:00Z")
    config = nodes.base / "c.toml"
    config.write_text("[comm]\ninbox_lock_wait_s = 0.05\n")
    if has_node:
        nodes.serve(env={"SOTBUS_CONFIG": str(config)})
    enter(nodes, monkeypatch)
    monkeypatch.setenv("SOTBUS_CONFIG", str(config))
    expected = {
        "@a b": errors.BadHandle,
        "@nobody": errors.NotHere,
        "@stale": errors.NoLiveSession,
        "@locked": errors.InboxLockHeld,
    }
    with open_bus("a") as bus, held(nodes.folder.inbox_lock("locked")):
        for to, kind in expected.items():
            for send in (bus.send, sotbus.send):
                with pytest.raises(kind) as raised:
                    send(to, "x")
                assert isinstance(pickle.loads(pickle.dumps(raised.value)), errors.Refused) == has_node
