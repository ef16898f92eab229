"""The mailboxes and databases of each release open whole in the working tree."""

import shutil
import sqlite3
from contextlib import closing
from unittest.mock import Mock

import pytest
from compat.machine import SHOUTER, Machine, Session, kill
from compat.releases import FIRST
from support.http_client import HttpClient
from support.world import until

from sotbus.comm import Folder
from sotbus.state.messages import index
from sotbus.state.sessions.moves import Moves
from sotbus.state.store.store import Store

STORE_VERSIONS = {
    FIRST: 2,
    "3c96f41": 9,
    "882dd3d": 11,
    "ebf5243": 14,
    "b5dc04f": 18,
    "a83383a": 19,
    "eefc4f33": 20,
    "86260d42": 21,
}
INDEX_VERSIONS = {"3c96f41": 1, "882dd3d": 3, "ebf5243": 3, "b5dc04f": 3, "a83383a": 3, "eefc4f33": 4, "86260d42": 5}
"""The schemas of ``node.db`` and ``messages.db`` that each release writes."""

CONVERSATION = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"


@pytest.mark.parametrize("with_node", [False, True], ids=["no node", "node"])
def test_handles_cursors_and_message_ids_survive(machine, with_node):
    machine.serve()
    api = Session(machine, "api", "claude", "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90")
    web = Session(machine, "web")
    script = Session(machine, "script", SOT_COMM_SELF_FILE=str(machine.base / "pin.txt"))
    for session in (api, web, script):
        session("join")
    web("send", "@api-vm", "read")
    api("poll")
    web("send", "--id", "once", "@api-vm", "unread")

    machine.upgrade()

    if with_node:
        machine.serve()
        web("send", "--id", "once", "@api-vm", "unread")
    script("send", "@api-vm", "new")
    assert [(one["from"], one["msg"]) for one in api.json("poll")] == [("web-vm", "unread"), ("script-vm", "new")]
    assert len(api.json("log")) == 3
    if with_node:
        [question] = web.json("send", "api-vm", "by address")
        api("reply", question["id"], "it works")
        assert [one["msg"] for one in web.json("poll")] == ["it works"]


def read_store(path):
    """The schema version of a ``node.db``, and the rows of each table by column name."""
    with closing(sqlite3.connect(path)) as database:
        [(version,)] = database.execute("PRAGMA user_version")
        tables = [name for (name,) in database.execute("SELECT name FROM sqlite_schema WHERE type = 'table'")]
        database.row_factory = sqlite3.Row
        return version, {name: list(map(dict, database.execute(f"SELECT * FROM {name}"))) for name in tables}


def test_the_migrated_store_keeps_every_row_and_tracks_jobs(release, machine):
    machine.serve()
    api, web = Session(machine, "api"), Session(machine, "web")
    for session in (api, web):
        session("join")
    api("send", "--id", "once", "@web-vm", "with an ID")
    if release.commit != FIRST:
        web("ack", api.json("send", "--key", "once", "web-vm", "with a key")[0]["id"], "seen")
        web("mute", "api-vm")

    machine.upgrade()

    path = machine.state_file("node.db")
    # A running node would change rows. The folder of jobs has a FIFO.
    copy = shutil.copytree(path.parent, machine.base / "copy", ignore=shutil.ignore_patterns("jobs")) / path.name
    old_version, old = read_store(copy)
    Store(str(copy)).close()
    _, new = read_store(copy)
    assert old_version == STORE_VERSIONS[release.commit]
    assert old["filings"]
    paused = (row for row in new["stalls"] if row["family"] == "budget")
    new["pauses"] = [{"instance": row["subject"], "at": row["at"]} for row in paused]
    for table, rows in old.items():
        for row, migrated in zip(rows, new[table], strict=True):
            assert row.items() <= migrated.items(), table
    machine.serve()
    api("run", "--", "false")
    [notice] = until(lambda: api.json("poll"))
    assert notice["sotbus"]["notice"]["exit_status"] == 1


@pytest.mark.since("3c96f41")
def test_threads_receipts_idempotency_keys_mutes_and_tokens_survive(machine):
    machine.config.write_text("[http]\nsocket = true\n")
    machine.serve()
    api, web, noisy = (Session(machine, name) for name in ("api", "web", "noisy"))
    for session in (api, web, noisy):
        session("join")
    send = ("send", "--key", "once", "api-vm", "which port?")
    question = web.json(*send)[0]["id"]
    api("poll")
    api("reply", question, "8080")
    api("mute", machine.registry()["noisy-vm"]["instance"])
    token = noisy("service", "register", "guard", "--token").split()[-1]
    web("send", "guard", "may I deploy?")

    machine.upgrade()
    machine.serve()

    assert web.json(*send)[0]["id"] == question
    assert api.json("poll") == []
    assert web.json("message", question)[0]["state"] == "replied"
    assert [message["msg"] for message in web.json("thread", question)] == ["which port?", "8080"]
    feed = web.json("human", "feed", "--thread", question[-7:])
    assert [(line["from_name"], line["to_name"]) for line in feed] == [("web-vm", "api-vm"), ("api-vm", "web-vm")]
    noisy.begin("sotbus send --json api-vm hello")
    assert "op_denied" in noisy.result()[1]
    inbox = HttpClient(str(machine.runtime / "sotbus" / "http.sock"), token).get("/v1/inbox").body
    assert [message["text"] for message in inbox["messages"]] == ["may I deploy?"]


def index_of(machine):
    """The schema version of ``messages.db``, and the IDs in it."""
    path = machine.state_file(index.FILE)
    with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as database:
        [(version,)] = database.execute("PRAGMA user_version")
        return version, {one for (one,) in database.execute("SELECT message_id FROM messages")}


@pytest.mark.since("3c96f41")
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

    machine.upgrade()
    machine.serve()

    [reply] = api.json("reply", question, "8080")
    assert [(one["msg"], one["sotbus"]["re"]) for one in web.json("poll")] == [("8080", question)]
    facts = {fact["state"]: fact["by"] for fact in web.json("message", question)[0]["facts"]}
    assert (facts["acked"], "replied" in facts) == ("looking", True)
    assert index_of(machine) == (index.VERSION, {question, later, reply["id"]})


@pytest.mark.since("a83383a")
def test_replies_that_ask_has_shown_stay_read(machine):
    machine.serve()
    api = Session(machine, "api")
    api("join")
    api("send", machine.registry()["api-vm"]["instance"], "unread")  # the cursor cannot pass it
    service = machine.start(["python-with-sotbus", SHOUTER])
    until(lambda: "shouter" in api("recipients"))
    for _ in range(3):
        api("ask", "shouter", "long " * 1000)
    api("unread")
    assert b"spans " in machine.state_file("*.shown").read_bytes()
    kill(service)

    machine.upgrade()

    assert [message["msg"] for message in api.json("poll")] == ["unread"]


@pytest.mark.since("b5dc04f")
def test_the_mark_of_a_moved_conversation_is_read(release, tmp_path):
    with Machine(tmp_path / "one", release, "one") as first, Machine(tmp_path / "two", release, "two") as second:
        second.environ["SOT_COMM_HOME"] = first.environ["SOT_COMM_HOME"]
        before = Session(first, "api", "claude", CONVERSATION)
        before.hook("start", source="startup")
        before.hook("end", reason="other")
        second.serve()
        after = Session(second, "api", "claude", CONVERSATION)
        after.hook("start", source="resume")
        until((first.base / "comm/state/sotbus-moved" / CONVERSATION).exists)
        node = after.json("node")[0]["node"]

    client = Mock(folder=Folder(first.environ["SOT_COMM_HOME"]))
    moves = Moves(client, instances=Mock(running=list), successors=Mock(), node="ann.one")
    moves.update()
    assert moves.nodes == {CONVERSATION: node}
