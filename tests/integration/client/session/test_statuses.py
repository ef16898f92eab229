"""Every obstacle against everything that reports it: they all name the same one."""

import json
import os
import re
import shutil
import signal
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from support.agent_world import Claude, Desk, conversation, kill, kill_watchers
from support.federation import Federation
from support.jobs import read_mail
from support.mcp_client import use
from support.records import update_record
from support.world import until

from sotbus.client.session import record as records
from sotbus.client.session import status
from sotbus.client.session.status import ObstacleKind
from sotbus.plugin.defaults import shared_files
from sotbus.wire import message

pytestmark = pytest.mark.slow

TESTED_ELSEWHERE = (ObstacleKind.UNJOINED, ObstacleKind.ASLEEP, *status.SERVICE_OBSTACLES)
"""See test_spawn_stalls.py, test_codex_waits.py and test_service_stalls.py."""

OBSTACLES = [name for name in status.OBSTACLES if name not in TESTED_ELSEWHERE]

WORDS = {
    "blocked": "blocked",
    "budget": "paused",
    "paused": "paused",
    "limit": "usage limit",
    "outage": "cannot reach its model",
    "login": "refused by its model's service",
    "failed": "stopped at an error",
    "died": "has died",
    "ended": "no longer running",
    "closed": "closed|no longer running",
    "suspended": "suspended",
    "unwakeable": "nothing can wake it|cannot be woken|nothing wakes",
    "unread": "not read its mail",
    "silent": "no sign of progress",
}
"""The words by which a reader recognises each obstacle."""

GONE = ("died", "ended", "closed")

ERRORS = {"limit": "rate_limit", "outage": "server_error", "login": "authentication_failed", "failed": "unknown"}


def find_record(desk, named):
    paths = map(str, Path(desk.nodes.folder.records("vm")).glob("current/*.json"))
    return next((path, found) for path in paths if (found := records.read(shared_files, path)).instance == named)


def edit_record(desk, named, **fields):
    with records.lock(path := find_record(desk, named)[0], 5):
        record = update_record(records.read(shared_files, path), **fields)
        records.write(shared_files, path, record)


class Lab(Desk):
    """A spoke with one session for each obstacle and a healthy one, named after it.

    The other boxes are its hub, another spoke, and another user's peer.
    """

    def __init__(self, federation, stack):
        site, self.hub, self.spoke, self.other = map(federation.site, ("ann.vm", "ann.gpu", "ann.desk", "eve.lab"))
        site.more_config = "[wake]\nbudget = 30\n"
        federation.star(self.hub, site, self.spoke)
        federation.link(site, self.other)
        for other in (self.hub, self.spoke, self.other):
            other.start()
        self.agents, self.stack = [], stack
        stack.callback(lambda: list(map(kill, self.agents)))
        super().__init__(site)
        site.until_links(up=True)
        self.spoke.until_linked()
        self.sessions = {}
        for number, name in enumerate(("healthy", "interrupted", *OBSTACLES), 1):
            self.sessions[name] = self.arrange(name, conversation(number))
        with suppress(AssertionError):  # the next line says what differs
            until(lambda: self.obstacles() == {f"{name}-vm": name for name in OBSTACLES})
        assert self.obstacles() == {f"{name}-vm": name for name in OBSTACLES}

    def serve(self):
        site = self.nodes
        site.configure()
        config = site.settings / "vm.toml"
        config.write_text(config.read_text().replace('"zmq"]', '"zmq", "claude", "codex"]'))
        self.node = site.process = site.serve(env={"PATH": str(self.programs)})

    def arrange(self, name, named):
        if name == "unread":  # a waker reaches it, but it has no hooks, and has declared that it works
            session = self.codex(named, self.agent("codex", name))
            edit_record(self, named, activity="", transcript="")
            session.run("status", "working")
            until(lambda: any(row["id"] == named and row["state"] == "working" for row in self.rows()))
        else:
            session = self.claude(named, name, lost=["wait"] * (name in GONE))
        if name in ("blocked", "silent", "interrupted", "died", *ERRORS):
            session.begin_turn()
        if name == "blocked":
            session.show(busy=True, status="waiting")
            session.hook("blocked")
        elif name in ("budget", "paused"):
            edit_record(self, named, paused={"paused": "manual"}.get(name, name), paused_at=time.time())
        elif name in ERRORS:
            session.hook("turn-abort", hook_event_name="StopFailure", error=ERRORS[name])
            session.show(busy=False)
        elif name in GONE:
            if name != "died":
                session.hook("end", reason="prompt_input_exit" if name == "closed" else "other")
            kill(session.agent)
            self.send(named, "waits")
        elif name == "interrupted":
            session.show(busy=False)
        elif name in ("suspended", "unwakeable"):
            until(lambda: find_record(self, named)[1].hooks.watcher)
            if name == "suspended":
                os.kill(session.agent.process.pid, signal.SIGSTOP)
                self.stack.callback(os.kill, session.agent.process.pid, signal.SIGCONT)
            else:
                kill_watchers(session.agent)
        elif name in ("unread", "silent"):
            edit_record(self, named, active_at=time.time() - 4000)
            line = {"ts": message.stamp(time.time() - 4000), "from": "old", "to": f"{name}-vm", "repo": "", "msg": "x"}
            with open(self.nodes.folder.inbox(f"{name}-vm"), "a") as inbox:
                inbox.write(json.dumps(line) + "\n")
        return session

    def rows(self):
        return [row for row in json.loads(self.nodes.command("top", "--json").stdout)["sessions"] if "id" in row]

    def obstacles(self):
        rows = self.rows()
        names = {session.conversation: f"{name}-vm" for name, session in self.sessions.items()}
        return {names[row["id"]]: row["status"]["obstacle"] for row in rows if "status" in row and row["id"] in names}


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with ExitStack() as stack:
        yield Lab(Federation(tmp_path_factory.mktemp("lab"), stack), stack)


def named_in(text):
    """Return the obstacles whose words are in a text."""
    return {name for name, words in WORDS.items() if any(part in text for part in words.split("|"))}


def assert_says(text, name):
    """Check that a text names this obstacle, and none with other words."""
    text = text.replace(f"{name}-vm", "NAME")
    alike = {"budget": {"paused"}, "paused": {"budget"}, "closed": {"ended"}, "ended": {"closed"}}.get(name, set())
    assert named_in(text) - alike == {name} & set(OBSTACLES), text


def recipients(agent, *words):
    out = agent.run("recipients", "--json", "--status", "all", *words)[1]
    return [row for row in map(json.loads, out.splitlines()) if "address" in row]


def by_name(lab, rows):
    found = {row["address"].partition("@")[0]: row.get("status", {}).get("obstacle") for row in rows}
    return {name: found[session.conversation] for name, session in lab.sessions.items()}


def expected(lab):
    return {name: name if name in OBSTACLES else None for name in lab.sessions}


def test_the_table_has_no_obstacle_that_is_untested():
    assert WORDS.keys() == set(OBSTACLES)


def test_listings_name_each_obstacle(lab):
    assert by_name(lab, recipients(lab.sender)) == expected(lab)
    table = lab.sender.run("recipients", "--status", "all")[1].splitlines()
    top = lab.nodes.command("top", "--once").stdout.replace("\n    ", " ").splitlines()
    for name, session in lab.sessions.items():
        for lines in (table, top):
            line = next(line for line in lines if re.search(rf"\b{name}-vm|{session.conversation}", line))
            if not (name in ("closed", "ended") and lines is table):  # it is listed as parked
                assert_says(line.split(None, 2)[2] if lines is table else line, name)


def test_only_the_users_own_boxes_see_the_obstacles(lab):
    for site in (lab.hub, lab.spoke, lab.other):
        wanted = dict.fromkeys(lab.sessions) if site is lab.other else expected(lab)
        agent = site.agent("far")
        assert by_name(lab, recipients(agent, "--node", "ann.vm")) == wanted
        errors = agent.run("send", "--quiet", "limit-vm@ann.vm", "x")[2]
        assert_says(errors, "healthy" if site is lab.other else "limit")


def test_doctor_names_each_obstacle_of_a_running_agent(lab):
    checks = json.loads(lab.nodes.command("doctor", "--json").stdout)
    text = next(check["text"] for check in checks if check["name"] == "agents")
    for name in lab.sessions.keys() - set(GONE):
        assert_says(" ".join(part for part in text.split("; ") if f"@{name}-vm" in part), name)


def test_mcp_names_each_obstacle(lab):
    session = lab.sessions["healthy"]
    session.agent.conversation = session.conversation
    others = {name: other for name, other in lab.sessions.items() if name != "healthy"}
    sends = [("send", {"to": other.conversation, "text": "x", "quiet": True}) for other in others.values()]
    listed, *sent = use(session.agent, ("list", {}), *sends)
    assert by_name(lab, listed["recipients"]) == expected(lab)
    for name, result in zip(others, sent, strict=True):
        assert result["recipient"].get("status", {}).get("obstacle") == expected(lab)[name]
        assert_says(result["recipient"]["note"], name)


def test_both_forms_of_send_and_the_notice_of_expect_name_each_obstacle(lab):
    asked = {}
    for name, session in lab.sessions.items():
        if name not in ("ended", "closed"):  # their handles are released
            assert_says(lab.sender.run("send", f"@{name}-vm", "x")[2], name)
        errors = lab.sender.run("send", "--expect", "2s", session.conversation, name.upper())[2]
        assert_says(errors.partition("\n")[0], name)
        asked[f'"{name.upper()}"'] = name
    notices = []
    until(lambda: notices.extend(read_mail(lab.sender)) or len(notices) >= len(asked))
    for notice in notices:
        first, reason, _ = notice["msg"].split("\n")
        assert_says(reason.partition(". ")[2], asked.pop(first.rpartition(" ")[2]))


def test_without_the_node_send_says_less_but_nothing_else(lab):
    lab.node.end(signal.SIGKILL)  # its presence stays fresh for a while
    for name in lab.sessions.keys() - {"ended", "closed"}:
        note = lab.sender.run("send", f"@{name}-vm", "x")[2].replace(f"{name}-vm", "NAME")
        assert "is working" not in note
        if name not in ("unwakeable", "unread", "silent") or named_in(note):
            assert_says(note, name)


@pytest.mark.parametrize("is_on", [True, False])
def test_a_wake_is_promised_only_if_something_can_wake_the_agent(nodes, is_on):
    (nodes.config / "sotbus").mkdir(parents=True, exist_ok=True)
    (nodes.config / "sotbus/vm.toml").write_text(f"[wake]\nhook = {str(is_on).lower()}\n")
    desk = Desk(nodes)
    try:
        session = Claude(desk, desk.agent("claude"), conversation(1))
        greeting = session.start()
        session.begin_turn()
        promises = session.run("run", "--", "true")[1], session.run("send", "--expect", "1h", "sender", "x")[2]
        session.agent.conversation = session.conversation
        track, ask = {"job": f"pid:{os.getpid()}"}, {"to": "sender", "text": "x", "expect": "1h"}
        promises += tuple(result["note"] for result in use(session.agent, ("track", track), ("send", ask)))
        assert ["mail wakes you" in greeting, *("will wake you" in text for text in promises)] == [is_on] * 5
        assert ("wake.hook is off" in desk.sender.run("send", "@project-vm", "x")[2]) is not is_on
    finally:
        for agent in desk.agents:
            kill(agent)


@pytest.mark.parametrize("reason", ["manual", "budget"])
def test_a_paused_agent_is_promised_no_wake(nodes, reason):
    (nodes.config / "sotbus").mkdir(parents=True, exist_ok=True)
    (nodes.config / "sotbus/vm.toml").write_text("[wake]\nbudget = 30\n")
    desk = Desk(nodes)
    try:
        session = desk.claude(conversation(1))
        session.begin_turn()
        edit_record(desk, session.conversation, paused=reason, paused_at=time.time())
        for text in session.run("run", "--", "true")[1], session.run("send", "--expect", "1h", "sender", "x")[2]:
            assert ("once your user has resumed" in text, "will wake you" in text) == (True, False), text
    finally:
        for agent in desk.agents:
            kill(agent)


def test_the_notice_names_the_job_that_the_recipient_waits_for(desk):
    session = desk.claude(conversation(1))
    desk.sender.run("send", "--expect", "5s", session.conversation, "question")
    session.run("track", "--name", "train", f"pid:{desk.sender.process.pid}")
    session.poll()
    notices = []
    until(lambda: notices.extend(read_mail(desk.sender)) or notices)
    assert "It is waiting for its job #1 train." in notices[0]["msg"]
    assert "forgotten" not in notices[0]["msg"]


def test_the_person_hears_of_a_question_that_outlives_its_early_notice(nodes):
    desk = Desk(nodes)
    try:
        answering, silent = (desk.claude(conversation(n), f"project{n}", lost=["wait"]) for n in (1, 2))
        assert nodes.command("pause", "--all").returncode == 0
        for session in (answering, silent):
            desk.sender.run("send", "--expect", "15s", session.conversation, f"to {session.conversation}")
        notices = []
        until(lambda: notices.extend(read_mail(desk.sender)) or len(notices) == 2)
        assert [notice["sotbus"]["notice"]["reason"] for notice in notices] == ["paused"] * 2
        desk.node.end()
        answering.poll()
        answering.run("send", "@sender", "the answer")
        desk.serve()
        told = until(lambda: nodes.command("human", "--json").stdout)
        assert [silent.conversation in line and "overdue" in line for line in told.splitlines()] == [True]
    finally:
        for agent in desk.agents:
            kill(agent)


def test_a_wake_command_that_refuses_is_no_way_to_wake_an_agent(nodes):
    (nodes.config / "sotbus").mkdir(parents=True, exist_ok=True)
    (nodes.config / "sotbus/vm.toml").write_text(f'[wake]\ncommand = "{shutil.which("false")}"\n')
    desk = Desk(nodes)
    try:
        desk.agent("claude").join("deaf")
        assert "being woken" not in desk.sender.run("send", "deaf", "x")[2]
        until(lambda: "nothing can wake it" in desk.sender.run("send", "@deaf", "x")[2])
    finally:
        for agent in desk.agents:
            kill(agent)
