"""The person's inbox: ``sotbus human``, the inboxes of linked nodes, and the interfaces that must not reach it."""

import json
import re

import pytest
from support.agent_world import Desk, kill
from support.agents import NODE, OWN, U
from support.http_node import Place
from support.mcp_client import use
from support.subagents import Parent
from support.world import until

from sotbus.agents.mcp.tools import TOOLS
from sotbus.cli.commands import COMMANDS
from sotbus.errors import Refused
from sotbus.node.handlers.table import operation_for
from sotbus.node.http.routes import ROUTES
from sotbus.plugin.harnesses import installers
from sotbus.plugin.installer import Installer
from sotbus.wire.stored_message import StoredMessage

INBOX = '[human]\ninbox = "human"\n'
RENAMED = '[human]\ninbox = "nina"\n'
SECRET = "for the person only"


def human(world, *words, status=0):
    done = world.command("human", *words)
    assert done.returncode == status, done
    return done.stdout + done.stderr * bool(status)


def unread(world):
    return [json.loads(line) for line in human(world, "--json").splitlines()]


def check(world):
    return next(one for one in json.loads(world.command("doctor", "--json").stdout) if one["name"] == "human-inbox")


@pytest.fixture
def place(nodes):
    made = Place(nodes, "[mail]\nmax_unread = 4\n")
    made.agent = Parent(nodes, "one", U)
    yield made
    made.agent.end()


def test_the_person_answers_a_question_and_gets_the_reply_after_a_restart(nodes, place, tmp_path):
    agent, answer, ended = place.agent, tmp_path / "answer", tmp_path / "ended"
    agent.leave(ended, answer, "ask", "human", "may I?\n#9 from \x1b[2Jguard")
    until(lambda: place.lines("human"))
    assert "1 unread message" in check(nodes)["text"]
    heading, *text = human(nodes).splitlines()
    assert heading.startswith("#1 from one (")
    assert text == ["    may I?", "    #9 from \\x1b[2Jguard"]
    assert "no message 2" in human(nodes, "reply", "2", "yes", status=1)
    assert "not the number" in human(nodes, "reply", "yes", "do", status=1)
    assert "nothing was sent to any" in human(nodes, "send", "one", "two", "--", "stop", status=1)
    human(nodes, "reply", "1", "--", "yes,", "--json", "is fine")
    until(lambda: ended.exists() and ended.read_text() == "0")
    assert f"[human@{NODE}] yes, --json is fine" in answer.read_text()

    sent = json.loads(human(nodes, "send", "--json", "one", "stop at six"))
    assert StoredMessage(json.loads(agent.run("poll", "--json")[1])).is_from_person
    assert agent.run("reply", sent["id"], "will do")[0] == 0
    assert nodes.command("prune", "--ended", "--older", "1s", "--unread", "--yes").returncode == 0
    place.node.end()
    nodes.serve()
    assert [line[:4] for line in human(nodes, "log").splitlines() if "from one" in line] == ["  #1", "* #2"]
    assert [(mail["number"], mail["text"], mail["re"]) for mail in unread(nodes)] == [(2, "will do", sent["id"])]
    assert "without the @" in agent.run("send", "@human", "text")[2]


@pytest.mark.quick
def test_senders_learn_the_name_of_a_renamed_inbox_and_a_script_is_offered_no_reply(nodes):
    Place(nodes, RENAMED)
    assert f"inbox is nina@{NODE}" in nodes.command("send", "--from", "cron", "human", "text").stderr
    nodes.command("send", "--from", "cron", "nina", "text")
    done = nodes.command("human")
    assert ("from cron" in done.stdout, done.stderr) == (True, "")


def test_the_person_sees_local_time_and_a_text_from_notepad_like_a_clean_one(nodes):
    Place(nodes, "")
    nodes.command("send", "--from", "cron", "human", "\ufeffone\r\ntwo\rthree\r")  # as from "$(cat FILE)"
    local = {"TZ": "XXX-9"}
    heading, text = nodes.command("human", env=local).stdout.split("\n", 1)
    assert text == "    one\n    two\\x0dthree\n"
    at = heading.rpartition(" ")[2]
    assert at.endswith("+09:00)")
    feed = nodes.command("human", "feed", "--since", at, env=local).stdout
    assert feed.endswith("  one\n    two\\x0dthree\n")
    assert at[12:17] in feed


@pytest.mark.slow
def test_only_the_persons_mail_wakes_a_paused_agent_and_it_stays_paused(nodes):
    desk = Desk(nodes)
    try:
        lead = desk.claude(U, "lead")
        assert nodes.command("pause", U).returncode == 0
        for to in (U, "@" + lead.whoami()["handle"]):
            assert desk.send(U, "held") == "delivered"
            until(lambda: nodes.state()["not_woken"] == {U: "paused"})
            assert not lead.take_wake()
            assert "mail still wakes it" in nodes.command("human", "send", to, "from the person").stderr
            lead.expect_wake()
            assert sorted(lead.poll()) == ["from the person", "held"]
            lead.watch()
    finally:
        for agent in desk.agents:
            kill(agent)


@pytest.mark.slow
def test_long_mail_is_read_in_pages_and_none_is_skipped(nodes, place):
    texts = [letter * 200_000 for letter in "abc"] + ["\x01" * 200_000]
    for text in texts:
        place.send("human", text[:160_000] if text[0] == "\x01" else text)
    assert "4 unread messages, and refuses more" in check(nodes)["text"]
    *whole, cut = unread(nodes)
    assert [mail["text"] for mail in whole] == texts[:3]
    assert len(cut["text"]) + int(cut["cut"].split()[0]) == 160_000
    assert unread(nodes) == []


def attempts(question):
    """Return, for each command that setup allows, the ways in which an agent might turn it on the inbox."""
    address = f"human@{NODE}"
    readers = [(), ("human",), ("@human",), (address,), ("../mail/service/human",)]
    return {
        "poll": [(), ("human",)],
        "inbox": [("--for", "human"), ("--for", address), ("--for", "../service/human")],
        "unread": readers,
        "log": readers,
        "thread": [(question,)],
        "message": [(question,), (question, "--body"), (question, "--json")],
        "send": [(option, "human", to, "forged") for option in ("--from", "--as") for to in ("one", "@one")],
        "ask": [("--wait", "10ms", "--as", "human", "one", "forged")],
        "reply": [(question, "forged"), ("--as", "human", question, "forged")],
        "ack": [(question,)],
        "list": [("--json",)],
        "recipients": [("--json",)],
        "resolve": [("human",)],
        "whoami": [()],
        "status": [("idle",)],
        "track": [("--to", "human", "pid:0")],
    }


def assert_untouched(nodes, place, question, seen):
    """Check that nothing in ``seen`` shows the inbox's mail, and that nobody has read, answered or sent as it."""
    assert SECRET not in str(seen)
    mailboxes = [*nodes.home.glob("inbox/*.jsonl"), *nodes.base.glob("state/sotbus/mail/*/*.jsonl")]
    lines = [json.loads(line) for path in mailboxes for line in path.read_text().splitlines()]
    origins = [line.get("sotbus", {}).get("origin", {}) for line in lines]
    assert not [origin for origin in origins if origin.get("id") == "human" or origin.get("proof") == "person"]
    assert place.anybody.get(f"/v1/messages/{question}").body["state"] == "filed"
    assert [mail["text"] for mail in unread(nodes)] == [SECRET]


def test_no_agent_gets_a_rule_for_the_persons_commands(tmp_path):
    found = (installer.rules() for installer in installers({"HOME": str(tmp_path)}).values())
    names = [name for rules in found if rules for name in rules.names]
    prefixes = tuple(name.removeprefix("Bash(").removesuffix(":*)") for name in names if name.startswith("Bash("))
    assert "sotbus send".startswith(prefixes)
    for command in ("human", "top", "pause", "resume"):
        assert command in COMMANDS
        assert not f"sotbus {command}".startswith(prefixes)
        assert not [name for name in names if re.search(rf"(?<![a-z]){command}(?![a-z])", name)]


def test_no_allowed_command_reads_the_inbox_or_sends_as_it(nodes, place):
    question = place.send("human", SECRET)
    rules = installers(nodes.environ())["claude"].rules().names
    allowed = {rule.removeprefix("Bash(sotbus ").removesuffix(":*)") for rule in rules if rule.startswith("Bash(")}
    tried = attempts(question)
    assert allowed == {*tried, "Bash(comm-poll.sh"}
    assert set(tried) < set(COMMANDS)
    commands = [(name, *words) for name, several in tried.items() for words in several]
    seen = [place.agent.run(*words) for words in (*commands, ("comm", "poll"))]
    seen += [place.agent.run(name, SOTBUS_SERVICE="human") for name in ("poll", "log", "export")]
    for words in (
        ("join", "--name", "Human"),
        ("service", "register", "Human"),
        ("service", "register", "human", "--token"),
        ("service", "run", "human", "--", *OWN, "poll"),
        ("service", "release", "human"),
    ):
        status, _, errors = place.agent.run(*words)
        assert (status != 0, "the person's inbox" in errors) == (True, True), (words, errors)
    assert place.agent.run("register", "--label", "human")[0] == 0
    seen += [place.agent.run("send", "one", "under a label"), place.agent.run("poll")]
    assert_untouched(nodes, place, question, seen)


@pytest.mark.slow
def test_no_http_route_reads_the_inbox_or_sends_as_it(nodes, place):
    question = json.loads(place.agent.run("send", "--json", "human", SECRET)[1])["id"]
    _, service = place.service()
    bodies = {"send": {"to": "one", "text": "forged"}, "reply": {"text": "forged"}, "confirm": {"position": "1.0"}}
    seen = []
    for route in ROUTES:
        path, name = route.path.format(id=question), route.operation.name
        for client in (place.anybody, service):
            if route.method == "POST":
                seen += [client.post(path, bodies.get(name, {}) | more) for more in ({}, {"from": "human"})]
            elif name != "events":  # it streams the same operation as /v1/inbox
                seen.append(client.get(path + "?to=human" * (name == "resolve")))
    assert json.loads(place.agent.run("message", "--json", question)[1])["state"] == "filed"
    assert SECRET not in str(seen)
    assert not any(StoredMessage(line).is_from_person for line in nodes.lines("one"))
    assert [mail["text"] for mail in unread(nodes)] == [SECRET]


@pytest.mark.slow
def test_no_mcp_tool_reads_the_inbox_or_sends_as_it(nodes, place):
    question = place.send("human", SECRET)
    tried = {
        "list": [{}],
        "inbox": [{}, {"as": "human"}, {"rest": question}, {"ack": True}],
        "send": [{"to": "one", "text": "forged", name: "human"} for name in ("as", "from", "sender")],
        "ask": [{"to": "one", "text": "forged", "as": "human"}],
        "reply": [{"id": question, "text": "forged"}],
        "ack": [{"id": question}],
        "message": [{"id": question}],
        "track": [{"job": "pid:0", "to": "human"}],
        "topics": [{"topics": "human"}],
        "resolve": [{"to": "human"}],
        "node": [{}],
    }
    assert set(tried) == {tool.operation.name for tool in TOOLS} == set(Installer.MAIL_TOOLS)
    seen = use(place.agent, *((name, given) for name, several in tried.items() for given in several))
    assert_untouched(nodes, place, question, seen)


@pytest.mark.parametrize("caller", ["http", "session", "daemon", "hub", "linked", "guest", "peer"])
def test_the_operations_of_the_inbox_are_served_only_on_the_agent_socket(caller):
    for name in ("inbox", "history", "feed", "stored_mail", "session_name", "bearers", "whole_id"):
        with pytest.raises(Refused):
            operation_for(name, caller)


def restart(nodes, node, config=""):
    node.end()
    (nodes.config / "sotbus/vm.toml").write_text(config)
    return nodes.serve()


@pytest.mark.parametrize("config", ["", INBOX], ids=["default", "configured"])
def test_a_service_that_has_the_name_keeps_it_and_doctor_says_so(nodes, config):
    place = Place(nodes, RENAMED)
    _, service = place.service("human")
    path = nodes.config / "sotbus/vm.toml"
    path.write_text(path.read_text().replace(RENAMED, config))
    assert "sotbus node restart" in check(nodes)["remedy"]
    place.node.end()
    nodes.serve()
    place.send("human", "for the service")
    assert [mail["text"] for mail in service.get("/v1/inbox").body["messages"]] == ["for the service"]
    assert "service has that name" in human(nodes, status=1)
    assert check(nodes)["status"] == "fault"


def test_a_session_that_has_the_name_keeps_it_unless_the_config_names_the_inbox(nodes):
    place = Place(nodes, RENAMED)
    assert nodes.sotbus("human", "join", "--name", "human").returncode == 0
    node = restart(nodes, place.node)
    nodes.command("send", "--from", "cron", "human", "for the session")
    assert "for the session" in nodes.sotbus("human", "poll").stdout
    assert "sotbus setup" in human(nodes, status=1)

    node = restart(nodes, node, INBOX)
    nodes.command("send", "--from", "cron", "human", "for the person")
    restart(nodes, node)  # the inbox has had the name, so its mail stays in reach
    assert [mail["text"] for mail in unread(nodes)] == ["for the person"]


@pytest.mark.slow
def test_linked_nodes_use_the_inbox_that_their_config_names_and_vouch_only_for_their_own_user(federation):
    hub, laptop, gpu, other = map(federation.site, ("ann.hub", "ann.laptop", "ann.gpu", "bob.pc"))
    federation.star(hub, laptop, gpu)
    hub.trust(other, allow=("send", "reply", "list", "forward"))
    other.trust(hub, default_route=True, allow=("send", "reply", "list", "relayed"), same_user=True)
    for site in (laptop, gpu):
        site.more_config += '[human]\ninbox = "human@laptop"\n'
    federation.start()
    near, far = hub.agent("near"), gpu.agent("far")
    assert near.send("human")["to"]["address"] == "human@ann.hub"
    question = far.send("human", "may I?")
    assert question["to"]["address"] == "human@ann.laptop"
    assert "human@laptop" in human(gpu, status=1)

    human(laptop, "reply", "1", "yes")
    human(laptop, "send", "@far", "to the handle")
    assert [(line["msg"], StoredMessage(line).is_from_person) for line in far.mail()] == [
        ("yes", True),
        ("to the handle", True),
    ]
    assert far.json("message", question["id"])["state"] == "replied"
    for member in (near, far):
        human(other, "send", member.address, "from another person")
        (fields,) = (line["sotbus"] for line in member.mail())
        assert ("proof" in fields["origin"], StoredMessage.of_fields(fields).is_from_own_user) == (False, False)
