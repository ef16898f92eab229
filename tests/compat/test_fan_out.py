"""Messages to many, where a box, a hub, the local node or a client still runs a release."""

import json
import shlex
import uuid
from contextlib import ExitStack

import pytest
from compat import surface
from compat.boxes import Box
from compat.installation import Installation
from compat.machine import Session, kill
from compat.releases import WORKING_TREE
from support.world import WAIT_S, until

WITH_ADDRESSES = pytest.mark.since("882dd3d")
WITH_SPOKE_LISTS = pytest.mark.since("ebf5243")
WITH_ALL_BOXES = pytest.mark.since("a83383a")

HUB, GPU, RIG = STAR = ("ann.hub", "ann.gpu", "ann.rig")
BOB_HUB, BOB = ("bob.hub", "bob.gpu")

TOPIC = "cryostat"


def start_agent(machine, handle):
    """Start an agent that has ``TOPIC``, by commands that every release has."""
    agent = Session(machine, handle, "claude", str(uuid.uuid4()), SOT_COMM_NAME=handle)
    agent.hook("start", source="startup")
    agent("join", "--name", handle, "--expertise", TOPIC)
    return agent


@pytest.fixture
def start(release, tmp_path):
    """Starts ann's hub with two spokes, or with one and bob's two boxes. Returns the agent ``web`` of each box.

    The nodes in ``old`` run the release. Each box also has a terminal without a topic, which must get no mail.
    """

    def make(*old, with_bob=False):
        stars = [(HUB, GPU), (BOB_HUB, BOB)] if with_bob else [STAR]
        for hub, *spokes in stars:
            for name in (hub, *spokes):
                boxes[name] = Box(stack, tmp_path, name, release if name in old else WORKING_TREE)
            for spoke in spokes:
                boxes[hub].add_spoke(boxes[spoke])
        if with_bob:
            boxes[HUB].grant_all_boxes(boxes[BOB_HUB])
            boxes[BOB_HUB].grant_all_boxes(boxes[HUB])
        for box in boxes.values():
            box.machine.serve()
            box("join", "--name", "terminal")
        agents = {name: start_agent(box.machine, "web") for name, box in boxes.items()}
        until(lambda: all(box.is_linked() for box in boxes.values()))
        return agents

    boxes = {}
    with ExitStack() as stack:
        yield make
        assert read_texts(boxes) == {}


def run(session, *words):
    """The exit status, the JSON lines and the standard error of a command."""
    session.begin(shlex.join(["sotbus", words[0], "--json", *words[1:]]))
    status, out, errors = session.result()
    return status, [json.loads(line) for line in out.splitlines()], errors


def send_many(sender, *words):
    """The exit status, and the outcome or error for each target."""
    status, results, errors = run(sender, "send", *words)
    found = {r.get("target") or r["to"]["address"]: r.get("outcome") or r["error"] for r in results}
    assert len(found) == len(results), (results, errors)
    return status, found


def list_listeners(session):
    """The nodes that have listed a session with ``TOPIC``, and those that are named as missing."""
    status, rows, errors = run(session, "recipients", "--topic", TOPIC)
    assert status == 0, errors
    assert all(row["topics"] == [TOPIC] for row in rows), rows
    missing = {line.split()[0].rstrip(":") for line in errors.splitlines()}
    return {row["address"].partition("@")[2] for row in rows}, missing


def read_texts(sessions):
    """The new messages of each session that has any."""
    texts = {name: [line["msg"] for line in session.json("poll")] for name, session in sessions.items()}
    return {name: found for name, found in texts.items() if found}


def delivered(*nodes):
    return {f"web@{node}": "delivered" for node in nodes}


def unasked(*nodes):
    return dict.fromkeys(nodes, "unasked")


NOBODY = {f"--topic {TOPIC}": "not_found"}


@WITH_ADDRESSES
@pytest.mark.parametrize("sender", [HUB, GPU], ids=["directly", "behind a new hub"])
def test_an_old_box_gets_one_unmarked_copy_and_can_reply(start, sender):
    agents = start(RIG)
    others = [node for node in STAR if node != sender]
    for _ in range(2):
        assert send_many(agents[sender], "--all", "--key", "once", "stop") == (0, delivered(*others))
    for node in others:
        [copy] = agents[node].json("poll")
        assert (copy["msg"], copy["sotbus"].get("many")) == ("stop", None if node == RIG else True)

    agents[sender].begin(f"sotbus ask --all --json --wait {WAIT_S:.0f}s where")
    for node in others:
        [question] = until(lambda node=node: agents[node].json("poll"))
        agents[node]("reply", question["sotbus"]["id"], node)
    assert sorted(json.loads(line)["msg"] for line in agents[sender].output().splitlines()) == sorted(others)


@WITH_ADDRESSES
@pytest.mark.parametrize(("sender", "other"), [(HUB, GPU), (GPU, HUB)], ids=["directly", "behind a new hub"])
def test_an_old_box_is_not_asked_for_a_topic(start, sender, other):
    agents = start(RIG)
    assert send_many(agents[sender], "--topic", TOPIC, "warm") == (1, delivered(other) | unasked(RIG))
    assert send_many(agents[sender], "--topic", TOPIC, "--node", "rig", "warm") == (1, unasked(RIG) | NOBODY)
    assert read_texts(agents) == {other: ["warm"]}
    assert list_listeners(agents[sender]) == ({HUB, GPU}, {RIG})


@WITH_SPOKE_LISTS
def test_all_passes_an_old_hub_and_a_topic_does_not(start):
    agents = start(HUB)
    for _ in range(2):
        assert send_many(agents[GPU], "--all", "--key", "once", "stop") == (0, delivered(HUB, RIG))
    assert send_many(agents[GPU], "--all", "--node", "rig", "only") == (0, delivered(RIG))
    assert send_many(agents[GPU], "--topic", TOPIC, "warm") == (1, unasked(HUB, RIG) | NOBODY)
    assert read_texts(agents) == {HUB: ["stop"], RIG: ["stop", "only"]}
    assert list_listeners(agents[GPU]) == ({GPU}, {HUB, RIG})


@WITH_ADDRESSES
@pytest.mark.before("ebf5243")
def test_a_hub_that_cannot_list_its_spokes_is_named(start):
    agents = start(HUB)
    assert send_many(agents[GPU], "--all", "stop") == (1, delivered(HUB) | unasked(HUB))
    assert read_texts(agents) == {HUB: ["stop"]}


@WITH_ALL_BOXES
@pytest.mark.parametrize(
    ("old", "sender", "reached", "missing"),
    [
        (BOB, HUB, [GPU, BOB_HUB], [BOB]),
        (BOB, GPU, [HUB, BOB_HUB], [BOB]),
        (BOB_HUB, HUB, [GPU], [BOB_HUB, BOB]),
        (BOB_HUB, GPU, [HUB], [BOB_HUB, BOB]),
        (HUB, GPU, [], [HUB, BOB_HUB, BOB]),
    ],
    ids=["their spoke", "their spoke, from a spoke", "their hub", "their hub, from a spoke", "the own hub"],
)
def test_all_reaches_a_colleague_past_an_old_node_and_a_topic_names_it(start, old, sender, reached, missing):
    agents = start(old, with_bob=True)
    others = [node for node in agents if node != sender]
    own = HUB if sender == GPU else GPU
    assert send_many(agents[sender], "--all", "own") == (0, delivered(own))
    assert read_texts(agents) == {own: ["own"]}
    assert send_many(agents[sender], "--all", "--colleagues", "lab") == (0, delivered(*others))
    assert read_texts(agents) == {node: ["lab"] for node in others}

    expected = delivered(*reached) | unasked(*missing) | ({} if reached else NOBODY)
    assert send_many(agents[sender], "--topic", TOPIC, "--colleagues", "warm") == (1, expected)
    assert read_texts(agents) == {node: ["warm"] for node in reached}
    assert list_listeners(agents[sender]) == ({sender, *reached}, set(missing))


@pytest.mark.since("b5dc04f")
@pytest.mark.before("a83383a")
@pytest.mark.parametrize(("sender", "own"), [(HUB, GPU), (GPU, HUB)])
def test_a_colleagues_hub_that_cannot_list_its_boxes_is_named(start, sender, own):
    agents = start(BOB_HUB, with_bob=True)
    reached = [own, BOB_HUB] if sender == HUB else [own]
    assert send_many(agents[sender], "--all", "--colleagues", "lab") == (1, delivered(*reached) | unasked(BOB_HUB))
    assert read_texts(agents) == {node: ["lab"] for node in reached}


@WITH_ALL_BOXES
@pytest.mark.parametrize("old", [HUB, RIG], ids=["old hub", "old guest"])
def test_each_agent_gets_one_copy_in_a_shared_home_with_an_old_node(release, tmp_path, old):
    with ExitStack() as stack:
        hub, gpu, rig = boxes = [Box(stack, tmp_path, name, release if name == old else WORKING_TREE) for name in STAR]
        for guest in (gpu, rig):
            hub.add_guest(guest)
        for box in boxes:
            box.machine.serve()
        agents = {box.name: start_agent(box.machine, f"on-{box.host}") for box in boxes}
        until(lambda: all(box.is_linked() for box in boxes))
        for sender in (box.name for box in boxes if box.name != old):
            assert send_many(agents[sender], "--all", "all up")[0] == 0
            assert read_texts(agents) == {node: ["all up"] for node in STAR if node != sender}

        kill(rig.machine.node)
        until(lambda: not hub.is_linked())
        assert send_many(agents[GPU], "--all", "stop")[1][RIG] == "unasked"
        assert read_texts(agents) == {HUB: ["stop"], RIG: ["stop"]}


PUBLISH = f"""\
import sotbus
with sotbus.sync.open_bus("program") as bus:
    for call in (bus.publish, bus.gather):
        try:
            print(call({TOPIC!r}, "warm"))
        except sotbus.SotbusError as error:
            print("sotbus node restart" in error.hint, error.outcome_unknown)
"""


@pytest.mark.since("3c96f41")
def test_an_old_node_sends_nothing_to_many_and_the_hint_is_to_restart_it(machine):
    machine.serve()
    api, web = start_agent(machine, "api"), start_agent(machine, "web")
    terminal = Session(machine, "terminal")
    machine.upgrade("old node")
    lines = [(web, f"{verb} {to} stop") for verb in ("send", "ask") for to in ("--all", f"--topic {TOPIC}")]
    lines += [(terminal, "human send --all stop"), (terminal, "send --all stop"), (web, f"recipients --topic {TOPIC}")]
    for session, line in lines:
        session.begin(f"sotbus {line}")
        status, out, errors = session.result()
        assert (status, "sotbus node restart" in errors, "api" in out) == (1, True, False), (line, out, errors)
    assert surface.python(terminal, PUBLISH).splitlines() == ["True False"] * 2
    assert read_texts({"api": api, "web": web}) == {}

    machine.upgrade("new node")
    assert list(send_many(web, "--topic", TOPIC, "warm")[1].values()) == ["delivered"]
    assert read_texts({"api": api, "web": web}) == {"api": ["warm"]}


@pytest.fixture
def use_release(release, machine):
    """Starts a new node. Returns a function that makes a session run the release's commands from then on."""
    machine.upgrade("new node")
    old = Installation(machine.runtime / "old", machine.environ)
    old.replace(release)

    def use(session):
        session.env["PATH"] = f"{old.bin}:{session.env['PATH']}"
        assert session("--version") != Session(machine, "new")("--version")
        return session

    return use


@WITH_ADDRESSES
def test_an_old_command_lists_listeners_and_reads_marked_copies(machine, use_release):
    api, web = start_agent(machine, "api"), start_agent(machine, "web")
    use_release(api)
    web("send", "--all", "stop")
    web("send", "--topic", TOPIC, "warm")
    copies = api.json("poll")
    marks = [(copy["msg"], copy["sotbus"]["many"], copy["sotbus"].get("topic")) for copy in copies]
    assert marks == [("stop", True, None), ("warm", True, TOPIC)]
    api("reply", copies[0]["sotbus"]["id"], "stopped")
    assert read_texts({"web": web}) == {"web": ["stopped"]}

    web("send", "--topic", TOPIC, "cold")
    assert "cold" in api("poll")
    assert {"api", "web"} <= {row["address"].partition("@")[0] for row in api.json("recipients")}
    assert "web" in api("recipients")


LISTENER = f"""\
import sotbus
with sotbus.sync.open_bus("panel", expertise=["gpu"]) as bus:
    bus.send("web", " ".join(row.address for row in bus.recipients()))
    for message in bus.messages(wait_s={WAIT_S}):
        message.reply(f"re {{message.text}}")
        break
"""


@WITH_ADDRESSES
def test_an_old_program_answers_a_question_to_its_topic(machine, use_release):
    web = start_agent(machine, "web")
    panel = use_release(Session(machine, "panel"))
    panel.begin(shlex.join(["python-with-sotbus", LISTENER]))
    [listing] = until(lambda: web.json("poll"))
    assert "web@" in listing["msg"]
    assert [reply["msg"] for reply in web.json("ask", "--topic", "gpu", "free?")] == ["re free?"]
    panel.output()


@pytest.mark.since("3c96f41")
def test_an_old_release_uses_a_session_record_with_topics(machine, use_release):
    api, web = start_agent(machine, "api"), start_agent(machine, "web")
    api("status", "--topics", "gpu")
    records = [json.loads(path.read_text()) for path in machine.base.glob("comm/state/sessions/*/current/*.json")]
    assert "gpu" in [record.get("topics") for record in records]
    instance = machine.registry()["api"]["instance"]

    use_release(api)
    api.hook("prompt")
    api.hook("turn-end")
    assert (api.json("whoami")[0]["handle"], machine.registry()["api"]["instance"]) == ("api", instance)
    web("send", "--topic", "gpu", "full")
    web("send", instance, "by ID")
    assert sorted(read_texts({"api": api})["api"]) == ["by ID", "full"]
