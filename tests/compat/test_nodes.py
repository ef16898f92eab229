"""A new node reads the data that an old one stored, and the two can be linked."""

import json
import shlex
import shutil
import sqlite3
from contextlib import closing

import pytest
from compat import surface
from compat.machine import NODES, Machine, Session
from compat.releases import FIRST, RELEASES, WORKING_TREE
from support.http_client import HttpClient
from support.world import WAIT_S, until
from support.zmq_ends import reserved

from sotbus.node.store.migrations import MIGRATIONS
from sotbus.node.store.store import Store

STORE_VERSIONS = {FIRST: 2, "3c96f41": 9, "882dd3d": 11, "ebf5243": 14, "b5dc04f": 18, "a83383a": 19, "eefc4f33": 20}


@pytest.mark.parametrize("node", NODES)
def test_handles_cursors_and_message_ids_survive(machine, node):
    machine.serve()
    api = Session(machine, "api", "claude", "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90")
    web = Session(machine, "web")
    script = Session(machine, "script", SOT_COMM_SELF_FILE=str(machine.base / "pin.txt"))
    for session in (api, web, script):
        session("join")
    web("send", "@api-vm", "read")
    api("poll")
    web("send", "--id", "once", "@api-vm", "unread")

    machine.upgrade(node)

    if machine.node:
        web("send", "--id", "once", "@api-vm", "unread")
    script("send", "@api-vm", "new")
    assert [(one["from"], one["msg"]) for one in api.json("poll")] == [("web-vm", "unread"), ("script-vm", "new")]
    assert len(api.json("log")) == 3
    if node == "new node":
        [question] = web.json("send", "api-vm", "by address")
        api("reply", question["id"], "it works")
        assert [one["msg"] for one in web.json("poll")] == ["it works"]


def test_an_old_node_does_not_serve_a_caller_that_names_another_folder(machine):
    machine.serve()
    laser = Session(machine, "laser")
    laser("join")
    machine.upgrade("old node")
    test = Session(machine, "test", SOT_COMM_HOME=str(machine.base / "scratch"))
    test("join")
    for line in ("sotbus send @laser-vm fire", "sotbus send --from ci laser-vm fire", "sotbus node stop"):
        test.begin(line)
        assert test.result()[0] == 1
    own = Session(machine, "own")
    own("join")
    own("send", "--id", "once", "@laser-vm", "meant")
    assert [message["msg"] for message in laser.json("poll")] == ["meant"]


@pytest.mark.since("ebf5243")
def test_an_old_node_serves_the_ask_of_a_session_and_refuses_that_of_a_script(machine):
    machine.serve()
    api, web, script = (Session(machine, name) for name in ("api", "web", "script"))
    api("join")
    web("join")
    machine.upgrade("old node")
    for options in ("", "--from ci"):
        script.begin(f"sotbus ask --body {options} api-vm unanswerable")
        status, out, errors = script.result()
        assert (status, out, "sotbus node restart" in errors) == (1, "", True), errors
    program = "import sotbus.sync\nwith sotbus.sync.open_bus() as bus: print(bus.ask('api-vm', 'port?').text)"
    for line in ("sotbus ask --body api-vm 'port?'", f"python-with-sotbus {shlex.quote(program)}"):
        web.begin(line)
        [question] = api.json("poll", "--wait", "60")
        api("reply", question["sotbus"]["id"], "8080")
        assert (question["msg"], *web.result()[:2]) == ("port?", 0, "8080\n")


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

    machine.upgrade("no node")

    [path] = machine.base.glob(".local/state/**/node.db")
    # A running node would change rows. The folder of jobs has a FIFO.
    copy = shutil.copytree(path.parent, machine.base / "copy", ignore=shutil.ignore_patterns("jobs")) / path.name
    old_version, old = read_store(copy)
    Store(str(copy)).close()
    new_version, new = read_store(copy)
    assert (old_version, new_version, bool(old["filings"])) == (STORE_VERSIONS[release.commit], len(MIGRATIONS), True)
    paused = (row for row in new["stalls"] if row["family"] == "budget")
    new["pauses"] = [{"instance": row["subject"], "at": row["at"]} for row in paused]
    for table, rows in old.items():
        for row, migrated in zip(rows, new[table], strict=True):
            assert row.items() <= migrated.items(), table
    machine.serve()
    api("run", "--", "false")
    [notice] = until(lambda: api.json("poll"))
    assert notice["sotbus"]["notice"]["exit_status"] == 1


def test_commands_ask_for_a_restart_of_an_old_node(release, machine):
    machine.serve()
    machine.upgrade("old node")
    api = Session(machine, "api")
    api("join")
    statuses = {"node": 0, "node --json": 0, "doctor": 1}
    if RELEASES.index(release.commit) < RELEASES.index("ebf5243"):
        needs_jobs = ["jobs", "jobs cancel 1", "track pid:1", "run -- touch started", "run -- sbatch job.sh"]
        statuses |= dict.fromkeys(needs_jobs, 1)
    machine.add_program("sbatch", "#!/bin/sh\ntouch started\n")
    if release.commit == FIRST:
        statuses |= dict.fromkeys(["recipients", "send api-vm hello", "service", "resolve --json api-vm"], 1)
    for command, expected in statuses.items():
        api.begin(f"sotbus {command}")
        status, out, errors = api.result()
        assert (status, "sotbus node restart" in out + errors) == (expected, True), out + errors
        assert not command.startswith("run") or "nothing was started" in errors
    api("node", "stop")
    assert machine.node.wait(WAIT_S) == 0
    assert not (api.folder / "started").exists()
    machine.serve()
    assert api.json("send", "api-vm", "hello")[0]["outcome"] == "delivered"


@pytest.mark.since("3c96f41")
def test_the_poll_of_a_release_shows_a_notice(release, machine):
    machine.upgrade("new node")
    api, web = Session(machine, "api"), Session(machine, "web")
    api("join")
    web("join")
    api("run", "--name", "own", "--", "false")
    api("run", "--name", "told", "--to", "@web-vm", "--", "false")
    until(lambda: all(job.get("notice") == "unread" for job in api.json("jobs")))

    machine.install(release)

    assert 'Job 1 "own" failed' in api("poll")
    assert 'Job 2 "told" failed' in web("poll")
    assert api.json("poll") == web.json("poll") == []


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

    machine.upgrade("new node")

    assert web.json(*send)[0]["id"] == question
    assert api.json("poll") == []
    assert web.json("message", question)[0]["state"] == "replied"
    assert [message["msg"] for message in web.json("thread", question)] == ["which port?", "8080"]
    noisy.begin("sotbus send --json api-vm hello")
    assert "op_denied" in noisy.result()[1]
    inbox = HttpClient(str(machine.runtime / "sotbus" / "http.sock"), token).get("/v1/inbox").body
    assert [message["text"] for message in inbox["messages"]] == ["may I deploy?"]


@pytest.mark.since("3c96f41")
@pytest.mark.parametrize("node", ["old node", "new node"])
def test_the_feed_shows_the_mail_of_a_release(machine, node):
    machine.serve()
    api, web = Session(machine, "api"), Session(machine, "web")
    api("join")
    web("join")
    question = web.json("send", "api-vm", "which port?")[0]["id"]
    api("reply", question, "8080")

    machine.upgrade(node)

    shown = web.json("human", "feed", "--thread", question[-7:])
    assert [(one["from_name"], one["text"]) for one in shown] == [("web-vm", "which port?"), ("api-vm", "8080")]
    assert [one["message"]["msg"] for one in api.json("log", "web-vm")] == ["8080"]
    if node == "new node":
        assert shown[1]["to_name"] == "web-vm"
        api("reply", question[-7:], "or 8081")


@pytest.mark.parametrize("upgraded", ["hub", "laptop"])
def test_mail_crosses_a_link_between_an_old_and_a_new_node(release, tmp_path, upgraded):
    with (
        reserved() as address,
        Machine(tmp_path / "hub", release, "hub") as hub,
        Machine(tmp_path / "laptop", release, "laptop") as laptop,
    ):
        config = 'plugins = ["filesystem", "zmq"]\n[topology]\nhub = "hub"\n'
        key_file = ("" if release.commit == FIRST else "[node]\n") + 'key_file = "~/elsewhere.key"\n'
        hub.config.write_text(f'{config}[plugin.zmq]\nlisten = "{address}"\n{key_file}')
        laptop.config.write_text(f'{config}folder = "own"\n')
        api, web = Session(hub, "api"), Session(laptop, "web")
        for own, other, options in (
            (api, web, ["--role", "hub", "--address", address]),
            (web, api, ["--role", "linked"]),
        ):
            own("keys", "new")
            key = json.loads(own("keys", "show", "--json"))
            other("keys", "trust", *options, "--", key["node"], key["public_key"])
            own("join", "--name", own.folder.name)
        (hub if upgraded == "hub" else laptop).install(WORKING_TREE)
        hub.serve()
        laptop.serve()
        until(lambda: all(session.json("node")[0]["links"][0]["up"] for session in (api, web)))
        for sender, recipient in ((api, web), (web, api)):
            sender("send", f"@{recipient.folder.name}", "over the link")
            assert [message["msg"] for message in recipient.json("poll")] == ["over the link"]
        old, new = (
            surface.output_fields(one, ["node --json"]) for one in ((web, api) if upgraded == "hub" else (api, web))
        )
        assert {
            field for field in old - new if ":" not in field and (".links" in field or ".peers[]" in field)
        } == set()
        if upgraded == "hub":
            assert json.loads(api("keys", "show", "--json"))["listen"] == address
