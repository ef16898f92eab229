"""A new node is linked to an old one, and opens the old one's databases."""

import json
import sqlite3
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest
from compat.boxes import mount_folder
from compat.machine import Machine, Session, kill
from compat.releases import WORKING_TREE
from support.world import until
from support.zmq_ends import reserved

from sotbus.node.messages import index
from sotbus.node.messages.held_table import Attempt

pytestmark = pytest.mark.since("3c96f41")

WITHOUT_ADDRESSES = pytest.mark.before("882dd3d")

INDEX_VERSIONS = {"3c96f41": 1, "882dd3d": 3, "ebf5243": 3, "b5dc04f": 3, "a83383a": 3}

RIGHTS = ("--allow", "send,reply,list,forward,relayed")
SPOKES_RIGHTS = ("--allow", "send,reply,list,forward")


@pytest.fixture(params=["hub", "laptop"], ids=["new hub", "new linked box"])
def link(request, release, tmp_path):
    """Links a hub and a laptop with the release, and upgrades one of them. The entries then get the given options."""

    def make(*options, old_options=()):
        address = stack.enter_context(reserved())
        hub, laptop = (stack.enter_context(Machine(tmp_path / host, release, host)) for host in ("hub", "laptop"))
        config = 'plugins = ["filesystem", "zmq"]\n[node]\nuser = "ann"\n[topology]\nhub = "hub"\n'
        hub.config.write_text(f'{config}[plugin.zmq]\nlisten = "{address}"\n')
        laptop.config.write_text(f'{config}folder = "own"\n[plugin.zmq]\nreconnect_min_s = 0.05\n')
        sessions = [Session(machine, "project") for machine in (hub, laptop)]
        roles = (("--role", "hub", "--address", address), ("--role", "linked"))
        entries = {}
        for own, other, role in zip(sessions, sessions[::-1], roles, strict=True):
            own("keys", "new")
            key = json.loads(own("keys", "show", "--json"))
            entries[other] = (*role, "--", key["node"], key["public_key"])
            other("keys", "trust", *entries[other])
        new, old = sessions if request.param == "hub" else sessions[::-1]
        new("join", "--name", "new")
        old("join", "--name", "old")
        new.machine.install(WORKING_TREE)
        if options:
            new("keys", "trust", *options, *entries[new])
        if old_options:
            old("keys", "trust", *old_options, *entries[old])
        hub.serve()
        laptop.serve()
        until_linked(new, old)
        return SimpleNamespace(new=new, old=old, old_node=entries[new][-2])

    with ExitStack() as stack:
        yield make


def until_linked(*sessions):
    until(lambda: all(session.json("node")[0]["links"][0]["up"] for session in sessions))


def refusal(session, command):
    session.begin(f"sotbus {command}")
    status, out, errors = session.result()
    assert status == 1, out + errors
    return json.loads(out)


def texts(session):
    return [message["msg"] for message in session.json("poll")]


@pytest.mark.parametrize("options", [(), RIGHTS], ids=["without allow", "with allow"])
def test_mail_for_handles_crosses_both_ways_and_a_repeat_is_filed_once(link, options):
    both = link(*options)
    for sender, handle, reader in ((both.new, "@old", both.old), (both.old, "@new", both.new)):
        sender("send", handle, "plain")
        for _ in range(2):
            sender("send", "--id", f"to-{handle[1:]}", handle, "with an ID")
        assert texts(reader) == ["plain", "with an ID"]
    for _ in range(2):  # the release had no keys for handles
        both.new("send", "--key", "once", "@old", "with a key")
    assert texts(both.old) == ["with a key"]


def test_a_notice_reaches_an_old_node_once(release, link):
    has_addresses = release.commit != "3c96f41"
    both = link(*RIGHTS, old_options=RIGHTS if has_addresses else ())
    for to in ["@old", f"old@{both.old_node}"] if has_addresses else ["@old"]:
        [job] = both.new.json("run", "--to", to, "--", "false")
        until(lambda: both.new.json("jobs")[-1].get("notice") == "sent")
        [text] = texts(both.old)
        assert text.startswith(f'Job {job["id"]} "false" failed')


@pytest.mark.since("882dd3d")
def test_an_old_node_receives_held_mail_once(link):
    both = link(*RIGHTS, "--hold", "7d", old_options=RIGHTS)
    new, old, to = both.new, both.old, f"old@{both.old_node}"
    [question] = old.json("send", f"new@{new.json('node')[0]['node']}", "question")
    [live] = new.json("send", to, "live")
    kill(old.machine.node)
    until(lambda: not new.json("node")[0]["links"][0]["up"])
    sent = [*new.json("send", to, "held"), *new.json("reply", question["id"], "held reply")]
    assert [one["outcome"] for one in (live, *sent)] == ["delivered", "held", "held"]
    kill(new.machine.node)
    [path] = new.machine.base.glob(".local/state/**/node.db")
    with closing(sqlite3.connect(path)) as database, database:  # as if no attempt had been answered
        database.execute("UPDATE held SET number = number + 1000, (tried_at, tried_elapsed) = (?, ?)", Attempt.now())
        columns = "peer, node, address, got, size, at, until, tried_at, tried_elapsed"
        database.execute(f"INSERT INTO held SELECT 1, ?, {columns} FROM held LIMIT 1", (live["id"],))
        database.execute("UPDATE crossings SET filed = 0")
    old.machine.serve()
    new.machine.serve()
    until(lambda: not new.json("held"))
    assert texts(old) == ["live", "held", "held reply"]
    old("reply", sent[0]["id"], "got it")
    assert texts(new) == ["question", "got it"]


def test_an_entry_without_allow_leaves_bare_names_local(link):
    both = link()
    assert both.new.json("send", "new", "to myself")[0]["outcome"] == "delivered"
    assert refusal(both.new, "send --json old hello")["error"] == "not_found"
    assert (texts(both.new), texts(both.old)) == (["to myself"], [])


@WITHOUT_ADDRESSES
def test_an_address_on_an_old_node_certainly_fails_and_the_hint_names_what_works(link):
    both = link(*RIGHTS)
    for options in ("", "--key once", "--key once"):
        error = refusal(both.new, f"send --json {options} old@{both.old_node} hello")
        assert (error["error"], error.get("outcome_unknown")) == ("unavailable", None), error
        assert f"{both.old_node}: its sotbus is too old for addresses" in error["detail"]
        assert f"upgrade sotbus on {both.old_node}" in error["hint"]
        assert "@HANDLE" in error["hint"]
    assert texts(both.old) == []


@WITHOUT_ADDRESSES
def test_an_old_node_in_the_view_makes_bare_names_certainly_fail(link):
    both = link(*RIGHTS)
    for name in ("old", "new"):
        error = refusal(both.new, f"send --json {name} hello")
        assert (error["error"], error["nodes"], error.get("outcome_unknown")) == ("unavailable", [both.old_node], None)
        assert "its sotbus is too old for addresses" in error["detail"]
    assert texts(both.old) == texts(both.new) == []


@WITHOUT_ADDRESSES
@pytest.mark.parametrize("options", [(), RIGHTS], ids=["without allow", "with allow"])
def test_a_message_to_all_names_an_old_node_as_unasked(link, options):
    both = link(*options)
    both.new.begin("sotbus send --json --all stop")
    status, out, _ = both.new.result()
    errors = {result["target"]: result["error"] for result in map(json.loads, out.splitlines())}
    assert (status, errors) == (1, {both.old_node: "unasked", "--all": "not_found"})
    assert texts(both.old) == []


@WITHOUT_ADDRESSES
def test_peers_says_that_a_node_is_of_an_older_release(link):
    both = link(*RIGHTS)
    both.new.begin("sotbus peers")
    _, out, _ = both.new.result()
    assert out.startswith(f"{both.old_node}: up")
    assert "its sotbus is too old for addresses over links; upgrade it" in out
    both.new.begin("sotbus peers --json")
    assert json.loads(both.new.result()[1])["blocks_bare_names"] is True


def index_of(machine):
    """The schema version of ``messages.db``, and the IDs in it."""
    [path] = machine.base.glob(f".local/state/**/{index.FILE}")
    with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as database:
        [(version,)] = database.execute("PRAGMA user_version")
        return version, {one for (one,) in database.execute("SELECT message_id FROM messages")}


@pytest.mark.parametrize("pruned", [False, True], ids=["in its mailbox", "pruned"])
def test_a_message_in_the_old_databases_can_be_replied_to(release, machine, pruned):
    """Only ``messages.db`` still knows a pruned message, so that file must be migrated and not rebuilt."""
    machine.serve()
    api, web = Session(machine, "api"), Session(machine, "web")
    for session in (api, web):
        session("join")
    question = web.json("send", "api-vm", "which port?")[0]["id"]
    later = web.json("send", "api-vm", "the last message read is never pruned")[0]["id"]
    api("poll")
    api("ack", question, "looking")
    api("thread", question)  # which makes the node index its mailboxes
    if pruned:
        api("prune", "--message", question, "--yes")
        assert "which port?" not in (machine.base / "comm" / "inbox" / "api-vm.jsonl").read_text()
    assert index_of(machine) == (INDEX_VERSIONS[release.commit], {question, later})

    machine.upgrade("new node")

    [reply] = api.json("reply", question, "8080")
    assert [(one["msg"], one["sotbus"]["re"]) for one in web.json("poll")] == [("8080", question)]
    facts = {fact["state"]: fact["by"] for fact in web.json("message", question)[0]["facts"]}
    assert (facts["acked"], "replied" in facts) == ("looking", True)
    assert index_of(machine) == (index.VERSION, {question, later, reply["id"]})


@pytest.mark.since("882dd3d")
@pytest.mark.before("ebf5243")
@pytest.mark.parametrize("link", ["laptop"], ids=["new linked box"], indirect=True)
def test_a_spoke_says_that_an_old_hub_cannot_list_the_other_spokes(link):
    pair = link(*RIGHTS, "--same-user", "--default-route", old_options=(*RIGHTS, "--same-user"))
    pair.new.begin("sotbus recipients")
    status, out, errors = pair.new.result()
    assert (status, "old" in out, "other spokes are not listed: its sotbus is too old" in errors) == (0, True, True)


@pytest.mark.before("b5dc04f")
def test_doctor_and_top_name_the_box_that_is_too_old(link):
    both = link(*RIGHTS, "--same-user")
    boxes = {box["node"]: box for box in refusal(both.new, "doctor --all --json")}
    old = boxes.pop(both.old_node)
    assert (old["state"], old["status"], "too old" in old["findings"][0]["text"]) == ("up", "fault", True)
    assert [box["files"] for box in boxes.values()] == ["itself"]
    (need,) = both.new.json("top")[0]["needs"]
    assert (need["kind"], need["node"], need["cause"]) == ("unchecked", both.old_node, "too_old")


@pytest.mark.since("b5dc04f")
def test_top_checks_a_box_of_the_other_version(link):
    both = link(*RIGHTS, "--same-user", old_options=(*RIGHTS, "--same-user"))
    for session in (both.old, both.new):
        [shown] = session.json("top")
        assert (shown["needs"], bool(shown["boxes"])) == ([], True)


@pytest.mark.since("ebf5243")
def test_a_new_guest_that_cannot_append_gets_the_mail_that_it_got_before_from_an_old_hub(release, tmp_path):
    with ExitStack() as stack:
        address = stack.enter_context(reserved())
        hub, guest, spoke = (
            stack.enter_context(Machine(tmp_path / host, version, host))
            for host, version in (("hub", release), ("guest", WORKING_TREE), ("spoke", WORKING_TREE))
        )
        mount_folder(guest, hub)
        config = 'plugins = ["filesystem", "nfs", "zmq"]\n[node]\nuser = "ann"\n[topology]\nhub = "hub"\n[plugin.zmq]\n'
        for machine in (hub, guest, spoke):
            machine.config.write_text(
                config + (f'listen = "{address}"' if machine is hub else "reconnect_min_s = 0.05")
            )
        boss, worker, far = sessions = [Session(machine, "project") for machine in (hub, guest, spoke)]
        for session in sessions:
            session("keys", "new")
        keys = [json.loads(session("keys", "show", "--json")) for session in sessions]
        boss("init")
        for session, key, role in zip((worker, far), keys[1:], ("guest", "linked"), strict=True):
            boss("keys", "trust", *SPOKES_RIGHTS, "--role", role, "--", key["node"], key["public_key"])
            as_hub = ("--role", "hub", "--address", address, "--default-route")
            session("keys", "trust", *RIGHTS, *as_hub, "--", keys[0]["node"], keys[0]["public_key"])
        for session, name in zip(sessions, ("boss", "worker", "far"), strict=True):
            session.machine.serve()
            session("join", "--name", name)
        until_linked(worker, far)
        boss("send", "worker@guest", "from the hub")
        worker("send", "boss@guest", "from the guest")
        assert (texts(worker), texts(boss)) == (["from the hub"], ["from the guest"])
        if release.commit != "ebf5243":
            far("send", "worker@guest", "forwarded")
            assert texts(worker) == ["forwarded"]
            return
        assert "upgrade sotbus on ann.hub" in refusal(far, "send --json worker@guest forwarded")["hint"]
        assert texts(worker) == []
        old, *_ = refusal(worker, "doctor --all --json")
        assert (old["role"], "mail by address" in old["findings"][0]["text"]) == ("hub", True)
        worker.begin("sotbus doctor")
        assert "upgrade sotbus on ann.hub" in worker.result()[1]
