"""The matrix's table of kinds of mail. A feature that crosses boxes adds a row to ``MAIL``.

An exchange gets the sender's box, the recipient's box, the target and a unique text. The recipient answers only with
what it was shown. To share their waits, the exchanges of a batch take turns: each runs to its next ``yield``, and a
function that they yield is then called once for all of them.

A message to many has one cell for each sender. Its recipient is :class:`Everybody`, and its target holds the options.
"""

import itertools
import json
import re
import shlex
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import NamedTuple

from layouts.layouts import Layout, People
from layouts.sessions import COMMAND_S, Agent
from support.world import until

from sotbus.supervision.expect.contact import FORWARDED_S
from sotbus.supervision.expect.turn_ends import QUIET_S


def list_json(printed):
    return [json.loads(line) for line in printed.splitlines() if line.startswith("{")]


def answer(session, asker, text):
    """Read a message, check its sender, and reply to its ID."""
    message = session.read(text)
    assert message.id, f"it arrived without an ID: {message}"
    assert re.fullmatch(rf"{asker.handle} · \S+@(\w+\.)?{asker.box.name}", message.sender), message
    session.run("reply", message.id, f"re {text}", says="delivered")


def plain(sender, recipient, target, text):
    sender.terminal.run("comm", "send", target, text, says="filed")
    yield
    recipient.agent.run("send", recipient.agent.read(text).sender, f"re {text}")
    yield
    sender.terminal.read(f"re {text}")


SEND_IN_PYTHON = """
import sys, sotbus
with sotbus.sync.open_bus() as bus:
    print(bus.send(*sys.argv[1:]).id)
"""


def alike(sender, recipient, target, text):
    """Every form of a name gets an ID, a receipt and a reply, is refused by a mute, and is answered by a service."""
    to, service = (target.replace("NAME", name) for name in (recipient.agent.handle, recipient.stage))
    sent = json.loads(sender.terminal.run("send", "--json", to, text))
    yield
    assert recipient.agent.read(text).id == sent["id"]
    receipt = json.loads(sender.terminal.run("message", "--json", sent["id"]))
    assert receipt["state"] == "shown", receipt
    answer(recipient.agent, sender.terminal, text)
    yield
    sender.terminal.read(f"re {text}")

    muted = f"{sender.terminal.handle}@{sender.node}"
    recipient.agent.run("mute", muted)
    refusal = sender.terminal.run("send", to, "muted", status=None)
    recipient.agent.run("unmute", muted)
    assert "has muted you" in refusal, refusal

    request = text.replace("/", ":")
    yield recipient.start_stage
    try:
        request_id = sender.terminal.run("-c", SEND_IN_PYTHON, service, request).split()[-1]
        sender.terminal.read(request)
        assert json.loads(sender.terminal.run("message", "--json", request_id))["state"] == "replied"
    finally:
        yield recipient.stop_stage


def letter(sender, recipient, target, text):
    """The answer is a new message, to the sender as it was shown."""
    sender.terminal.run("send", target, text, says="delivered")
    yield
    recipient.agent.run("send", recipient.agent.read(text).sender, f"re {text}", says="delivered")
    yield
    sender.terminal.read(f"re {text}")


def ask(sender, recipient, target, text):
    asking = sender.terminal.start("ask", target, text)
    yield
    try:
        answer(recipient.terminal if recipient.service in target else recipient.agent, sender.terminal, text)
    except AssertionError as error:
        raise AssertionError(f"{error}; ask printed: {asking(None, 0.1)}") from None
    printed = asking(0, sender.timeout_s)
    assert f"re {text}" in printed, printed


def ask_anonymously(sender, recipient, target, text):
    asking = sender.script.start("ask", "--body", target, text)
    yield
    responder = recipient.terminal if recipient.service in target else recipient.agent
    question = responder.read(text)
    assert question.sender.startswith("script · anon@"), question
    responder.run("reply", question.id, f"re {text}")
    printed = asking(0, sender.timeout_s)
    assert printed == f"re {text}\n", printed


def ask_and_hear_later(sender, recipient, target, text):
    """A service answers, and then writes a new message to the sender that it was shown."""
    yield from ask(sender, recipient, target, text)
    later = text.replace("/", ":")
    recipient.terminal.run("send", recipient.terminal.read(text).sender, later, says="delivered")
    yield
    sender.terminal.read(later)


def serve(sender, recipient, target, text):
    """A Python service fails on a request, and its reply arrives marked as an error."""
    yield recipient.start_stage
    printed = sender.terminal.run("ask", "--json", "--wait", f"{sender.timeout_s:.0f}s", target, text, status=None)
    yield recipient.stop_stage
    expected = f"error: ValueError: {text}" if sender.user == recipient.user else "error: ValueError"
    assert json.loads(printed)["msg"] == expected, printed
    assert json.loads(printed)["sotbus"].get("error") is True, printed


def await_stage_state(sender, recipient, state):
    """Return the service's rows in the sender's ``recipients``, once all have this state or the time is up."""
    prefix = f"{recipient.stage}@{recipient.user}."  # in a shared home, another node than its own may list it
    deadline = time.monotonic() + sender.timeout_s
    while True:
        rows = list_json(sender.terminal.run("recipients", "--json"))
        found = [row for row in rows if row["address"].startswith(prefix)]
        if {row.get("state") for row in found} == {state} or time.monotonic() > deadline:
            return found
        time.sleep(0.1)


def service_state(sender, recipient, _target, _text):
    """A Python service is listed once, as up and then as down. The checks come last, so that it is always removed."""
    yield recipient.start_stage
    running = await_stage_state(sender, recipient, "up")
    yield recipient.kill_stage
    killed = await_stage_state(sender, recipient, "down")
    yield recipient.remove_stage
    assert [row.get("state") for row in running] == ["up"], running
    assert [row.get("state") for row in killed] == ["down"], killed


def feed(sender, recipient, target, text):
    """Both boxes show a question and its reply once, under the sessions' names."""
    question = json.loads(sender.terminal.run("send", "--json", target, text))["id"]
    yield
    answer(recipient.agent, sender.terminal, text)
    yield
    sender.terminal.read(f"re {text}")
    asker, responder = (rf"{name}(@\S+)?" for name in (sender.terminal.handle, recipient.agent.handle))
    for box in (sender, recipient):
        shown = box.script.run("human", "feed", "--thread", question[-7:])
        check_missing(box, shown)
        shown = re.sub(r"(?m)^warning: not included: .*\nhint: .*\n", "", shown)
        lines = rf".*  {asker} -> {responder} +{text}\n.*  {responder} -> {asker} +re {text}\n"
        assert re.fullmatch(lines, shown), f"{box.name}: {shown}"
        if sender.user != recipient.user:
            assert f"@{recipient.user if box is sender else sender.user}." in shown, shown


def misspelt(sender, recipient, target, text):
    """Only a user's own boxes suggest the right name."""
    refusal = sender.terminal.run("send", target, text, status=1)
    yield
    assert (f"did you mean {recipient.agent.handle}" in refusal) == (sender.user == recipient.user), refusal


def receipts(sender, recipient, target, text):
    sent = json.loads(sender.terminal.run("send", "--json", target, text))

    def read_receipt():
        printed = sender.terminal.run("message", "--json", sent["id"])
        assert f"/{recipient.user}/" not in printed, f"it names a path of another user: {printed}"
        return json.loads(printed)

    assert read_receipt()["state"] == "filed"
    yield
    message = recipient.agent.read(text)
    assert read_receipt()["state"] == "shown"
    recipient.agent.run("ack", message.id, f"done {text}")
    receipt = read_receipt()
    assert receipt["state"] == "acked", receipt
    assert f"done {text}" in str(receipt), receipt


def expect_answer(sender, recipient, target, text):
    sent = json.loads(sender.agent.run("send", "--json", "--expect", "1h", target, text))
    yield
    answer(recipient.terminal, sender.agent, text)
    yield
    sender.agent.read(f"re {text}")
    receipt = sender.agent.run("message", sent["id"])
    assert "replied" in receipt, receipt


def expect_notice(sender, recipient, target, text):
    sender.agent.run("send", "--expect", "1s", target, text)
    yield
    recipient.terminal.read(text)
    notice = sender.agent.read(text)
    assert notice.sender.startswith("sotbus@"), notice


def expect_state(sender, recipient, target, text):
    """Only the recipient's own node knows what it is doing, even if the question did not pass that node."""
    sender.terminal.run("send", "--expect", "2s", target, text)
    yield
    notice = sender.terminal.read(text, FORWARDED_S)  # after one failed lookup, the node waits for held mail
    recipient.agent.read(text)
    assert "It is working" in notice.text, notice


def turn_ended(sender, recipient, _target, text):
    """An agent answers only on its screen. The wait ends, and the script that asked does not get its words."""
    agent = Agent(recipient, f"silent-{sender.name}-{recipient.name}".replace(".", "-"))
    agent.hook("start")
    agent.hook("prompt")
    asking = sender.script.start("ask", "--json", "--wait", "1h", f"{agent.handle}@{recipient.name}", text)
    yield
    try:
        question = agent.read(text)
        reminder = agent.hook("turn-end", last_assistant_message="private words")
        agent.hook("turn-end", stop_hook_active=True)
        yield
        printed = asking(75, QUIET_S + sender.timeout_s)
    finally:
        agent.hook("end")
    assert question.id in reminder, reminder
    assert [result["error"] for result in list_json(printed)] == ["turn_ended"], printed
    assert "private words" not in printed, printed


def wake(sender, recipient, target, text):
    woken = recipient.agent.sleep()
    yield
    try:
        sender.terminal.run("send", target, text)
        yield
    finally:
        woken()
    recipient.agent.read(text)


def held(sender, recipient, target, text):
    """A new message and a reply both wait while the recipient's node is stopped."""
    earlier = text.replace("/", ":")
    recipient.terminal.run("send", f"{sender.terminal.handle}@{sender.name}", earlier, says="delivered")
    question = sender.terminal.read(earlier)
    yield recipient.stop_node
    result = sender.terminal.run("send", target, text, status=None)
    reply = sender.terminal.run("reply", question.id, f"re {earlier}", status=None)
    yield recipient.start_node
    assert "held -> " in result, result
    assert "held -> " in reply, reply
    recipient.terminal.read(f"re {earlier}")
    answer(recipient.agent, sender.terminal, text)
    yield
    sender.terminal.read(f"re {text}")


def names_while_off(sender, off, _target, text):
    """The recipient's node is stopped. The handles on the sender's other boxes work, also after a restart."""
    boxes = [sender] if off is sender.hub else [box for box in sender.lab if box is not off]

    def send_to_each(text):
        """Return the results. They are checked last, so that the node is always started again."""
        return {box: sender.terminal.run("send", box.agent.handle, text, status=None) for box in boxes}

    yield off.stop_node
    before = send_to_each(f"before {text}")
    yield sender.restart_node
    yield partial(sender.wait_for_links, but=off)
    after = send_to_each(f"after {text}")
    yield off.start_node
    for box in boxes:
        for when, results in (("before", before), ("after", after)):
            assert "delivered -> " in results[box], f"{when} the restart: {results[box]}"
            box.agent.read(f"{when} {text}")


def job(sender, recipient, target, text):
    sender.terminal.run("run", "--to", target, "--", "echo", text)
    yield
    notice = recipient.agent.read(text)
    assert notice.sender.startswith("sotbus@"), notice


def late_job(sender, recipient, target, text):
    command = ("--json", "--name", text, "--expect", "1s", "--to", target, "--", "sleep", "600")
    started = json.loads(sender.terminal.run("run", *command))
    yield
    try:
        recipient.agent.read(f'"{text}" is still running')
    finally:
        sender.terminal.run("jobs", "cancel", str(started["id"]))
    yield
    recipient.agent.read(f'"{text}" was cancelled')


def moved(sender, recipient, _target, text):
    """A conversation leaves a job and a question on one box, and is resumed on the other."""
    before = Agent(sender, f"left-{sender.name}-{recipient.name}")
    after = Agent(recipient, f"came-{sender.name}-{recipient.name}", before.id)
    before.hook("start")
    started = json.loads(before.run("run", "--json", "--name", text, "--", "sleep", "600"))
    before.run("send", "--expect", "1h", f"@{sender.terminal.handle}", text)
    before.hook("end")
    after.hook("start")
    woken = after.sleep()
    sender.terminal.run("jobs", "cancel", str(started["id"]))
    sender.terminal.run("reply", sender.terminal.read(text).id, f"re {text}")
    yield
    woken()
    after.read(f'"{text}" was cancelled')
    after.run("reply", after.read(f"re {text}").id, f"thanks {text}", says="delivered")
    after.hook("end")
    sender.terminal.read(f"thanks {text}")


def person(sender, recipient, target, text):
    sender.agent.run("send", target, text, says="delivered")
    inbox = recipient.terminal.run("human")
    numbers = re.findall(rf"#(\d+) from {sender.agent.handle}[@ ].*\n +{text}", inbox)
    assert len(numbers) == 1, inbox
    recipient.terminal.run("human", "reply", numbers[0], f"re {text}")
    yield
    sender.agent.read(f"re {text}")


SPEND_BUDGET = """
import os, sys, time
from sotbus.client.session import record, states
from sotbus.plugin.defaults import shared_files
for path in record.paths_in(os.path.expanduser(sys.argv[1])):
    if (found := record.read(shared_files, path)) and found.instance == sys.argv[2]:
        found.budget.paused, found.budget.paused_at = states.PauseReason.SPENT, time.time()
        record.write(shared_files, path, found)
"""


def stall(sender, recipient, _target, _text):
    """A spent budget is the one stall that is reported without minutes of patience."""
    records = f"~/.sot-comm/state/sessions/{sender.name}/current"
    sender.shell.run(f"{sys.executable} -c {shlex.quote(f'exec({SPEND_BUDGET!r})')} {records} {sender.agent.id}")
    yield
    try:
        until(lambda: f"{sender.agent.handle} is paused" in recipient.terminal.run("human", "log"), sender.timeout_s)
    finally:
        sender.terminal.run("resume", sender.agent.handle)


class Everybody(NamedTuple):
    """All boxes of a layout, including the sender's."""

    boxes: list
    sot_comm: list

    name = "everybody"

    def select(self, sender, options):
        """Return the boxes that a message to many with these options covers."""
        return [box for box in self.boxes if box.user == sender.user or "--colleagues" in options]

    def address(self, _sender, session):
        """Return the address to which a session's copy goes: that on its own box."""
        return f"{session.handle}@{session.box.node}"

    def check_results(self, sender, printed, sessions):
        """Check that the JSON results name exactly these sessions, and the boxes of sot-comm."""
        results = list_json(printed)
        delivered = [result["to"]["address"] for result in results if result.get("outcome") == "delivered"]
        assert sorted(delivered) == sorted(self.address(sender, session) for session in sessions), printed
        errors = ["unasked"] * len(self.sot_comm) + ([] if sessions else ["not_found"])
        assert [result.get("error") for result in results if result.get("outcome") != "delivered"] == errors, printed

    def exit_status(self, sessions):
        return 1 if self.sot_comm or not sessions else 0


def send_to_many(session, everybody, options, text, listeners):
    """Send a message and repeat it with its key. Each listener gets one marked copy, and nobody else gets any."""
    status = everybody.exit_status(listeners)
    for _ in range(2):
        printed = session.run("send", "--json", "--key", text, *options, text, status=status)
        everybody.check_results(session.box, printed, listeners)
    yield
    for listener in listeners:
        assert listener.read(text).audience, listener.read(text)
    for box in everybody.boxes:
        for reader in (box.agent, box.terminal):
            assert reader.count(text) == (1 if reader in listeners else 0), f"{reader.handle} on {box.name}"


def to_all(sender, everybody, target, text):
    agents = [box.agent for box in everybody.select(sender, target) if box is not sender]
    yield from send_to_many(sender.agent, everybody, target.split(), text, agents)


def to_topic(sender, everybody, target, text):
    """The terminals listen, and so does every other agent. The rest have another topic."""
    listening = [box.agent for box in everybody.boxes[::2]]
    sender.terminal.run("status", "--topics", "Cryostat")
    sender.agent.run("status", "--topics", "gpu,cryostat" if sender.agent in listening else "gpu")
    yield
    boxes = everybody.select(sender, target)
    listeners = [box.terminal for box in boxes if box is not sender] + [a for a in listening if a.box in boxes]
    yield from send_to_many(sender.terminal, everybody, target.split(), text, listeners)


def ask_all(sender, everybody, target, text):
    agents = [box.agent for box in everybody.select(sender, target)]
    asking = sender.terminal.start("ask", "--json", "--wait", f"{COMMAND_S}s", *target.split(), text)
    yield
    try:
        for agent in agents:
            agent.run("reply", agent.read(text).id, f"{agent.box.node} re {text}", says="delivered")
    except AssertionError as error:
        raise AssertionError(f"{error}; ask printed: {asking(None, 0.1)}") from None
    printed = asking(everybody.exit_status(agents), sender.timeout_s)
    replies = [line["msg"] for line in list_json(printed) if "msg" in line]
    assert sorted(replies) == sorted(f"{agent.box.node} re {text}" for agent in agents), printed


def wake_all(sender, everybody, target, text):
    """Every agent is woken, including the one on the sender's box. On a hub, which has an inbox, the person sends."""
    command = ("human", "send") if sender.hub is sender else ("send",)
    agents = [box.agent for box in everybody.select(sender, target)]
    with ExitStack() as wakes:
        for agent in agents:
            wakes.callback(agent.sleep())
        status = everybody.exit_status(agents)
        printed = sender.terminal.run(*command, "--json", *target.split(), text, status=status)
    everybody.check_results(sender, printed, agents)
    yield
    for agent in agents:
        agent.read(text)


def by_host(sender, printed):
    """Name the sender's boxes by their hosts in an output, which has full names for hosts that colleagues share."""
    for box in sender.lab:
        printed = printed.replace(f"@{box.node}", f"@{box.host}").replace(f'"{box.node}:', f'"{box.host}:')
    return printed


def check_missing(sender, printed):
    """Check that the only boxes that a command names as missing are those that do not let the sender oversee them."""
    named = re.findall(r"(?:not included|not paused|not resumed): (\S+) \((.*)", printed)
    assert [box for box, _ in named] == [box.host for box in sender.lab if box not in sender.overseen], printed
    assert all("'oversee'" in why for _, why in named), printed


def list_paused(boxes):
    """Return the handles of the paused sessions, as the node of each reports it."""
    rows = [row for box in boxes for row in json.loads(box.script.run("top", "--json"))["sessions"]]
    return {row["handle"] for row in rows if row.get("local") and row.get("paused")}


def pause_all(sender, everybody, target, _text):
    """Each agent is paused and resumed once. A box that cannot be overseen fails both, and keeps running."""
    names = sorted(box.agent.handle + ("" if box is sender else f"@{box.host}") for box in sender.overseen)
    status = 0 if sender.overseen == sender.lab else 1
    try:
        pausing = sender.script.run("pause", target, status=status)
        own = list_paused(sender.lab)
        of_colleagues = list_paused(box for box in everybody.boxes if box not in sender.lab)
    finally:
        resuming = sender.script.run("resume", target, status=status)
    yield
    for printed, done in ((pausing, "paused"), (resuming, "resumed")):
        assert sorted(re.findall(rf"^{done} (agent-\S+)$", by_host(sender, printed), re.MULTILINE)) == names, printed
        check_missing(sender, printed)
    assert {handle for handle in own if handle.startswith("agent-")} == {box.agent.handle for box in sender.overseen}
    assert (of_colleagues, list_paused(sender.lab)) == (set(), set())


def feed_of_all(sender, everybody, target, text):
    """Each box writes to its own agent and to the next box's. The feed has what an overseen box sent or got, once."""
    boxes = everybody.boxes
    pairs = list(zip(boxes, boxes, strict=True))
    pairs += [(box, other) for box, other in itertools.pairwise([*boxes, boxes[0]]) if box.user == other.user]
    texts = {(box, other): f"{text}{box.name}>{other.name}/" for box, other in pairs}
    for (box, other), written in texts.items():
        box.terminal.run("send", f"{other.agent.handle}@{other.node}", written)
    yield
    for (_, other), written in texts.items():
        other.agent.read(written)
    printed = sender.script.run("human", "feed", target, "--json", "--grep", text)
    expected = [written for pair, written in texts.items() if set(pair) & set(sender.overseen)]
    assert sorted(message["text"] for message in list_json(printed)) == sorted(expected), printed
    check_missing(sender, printed)


def jobs_of_all(sender, everybody, _target, text):
    """Each box runs a job. The person sees it once under its box's name, and an agent sees only its own box's."""
    numbers = {}
    for box in everybody.boxes:
        numbers[box] = json.loads(box.terminal.run("run", "--json", "--name", f"{text}{box.name}/", "--", "true"))["id"]
    yield
    for box in everybody.boxes:
        box.terminal.read(f"{text}{box.name}/")
    for session, boxes in ((sender.agent, [sender]), (sender.script, sender.overseen)):
        printed = by_host(sender, session.run("jobs", "--json"))
        listed = [(job["node"], job["id"]) for job in list_json(printed) if job["name"].startswith(text)]
        expected = [(box.node, numbers[box] if box is sender else f"{box.host}:{numbers[box]}") for box in boxes]
        assert sorted(listed) == sorted(expected), printed
    check_missing(sender, printed)


def plain_with_sot_comm(sender, recipient, target, text):
    recipient.wait_for("linked")  # an earlier cell may have restarted the hub
    sender.agent.run("send", target, text, says="filed")
    yield
    recipient.send(f"@{recipient.read(text)}", f"re {text}")
    yield
    assert recipient.handle in sender.agent.read(f"re {text}").sender


def ask_sot_comm(sender, recipient, target, text):
    recipient.wait_for("linked")
    refusal = sender.terminal.run("ask", target, text, status=75)
    assert "was sent, but no reply can return" in refusal, refusal
    yield
    assert recipient.read(text) == sender.terminal.handle


def not_found(sender, _recipient, target, text):
    refusal = json.loads(sender.terminal.run("send", "--json", target, text, status=1))
    assert refusal["error"] == "not_found", refusal
    yield


def closed_handle(sender, recipient, target, text):
    sender.terminal.run("send", target, text, status=1)
    yield
    assert text not in recipient.terminal.run("log")


def all_at_once(_sender, _recipient, _boxes):
    return 0


def by_sender(sender, _recipient, _boxes):
    return sender


def by_recipient(_sender, recipient, _boxes):
    return recipient


def one_for_each_recipient(sender, recipient, boxes):
    return (recipient - sender) % boxes


class Mail(NamedTuple):
    name: str
    exchange: Callable
    target: str
    """A template, in which ``to`` is the recipient's box."""
    reaches: Callable[[Layout, str, str], bool] = lambda _layout, _sender, _recipient: True
    """Whether this mail passes between two boxes. If not, the target must be reported as not found."""
    batch: Callable[[int, int, int], int] = all_at_once
    """Gives the number of a cell's batch, from those of its two boxes and the number of boxes."""
    applies: Callable[[Layout, str, str], bool] = lambda _layout, _sender, _recipient: True
    """Whether two boxes have a cell for this mail."""

    @property
    def is_to_many(self):
        return self.target.startswith(("--all", "--topic"))


AGENT = "{to.agent.handle}@{to.name}"
TERMINAL = "{to.terminal.handle}@{to.name}"

AGENT_AT_HUB = "{to.agent.handle}@{to.hub.name}"
"""The address under which a guest's agent is listed. Its answer comes from another node than the one that was asked."""

OVERSIGHT = (
    Mail("all-pause", pause_all, "--all", batch=by_sender),
    Mail("all-feed", feed_of_all, "--all"),
    Mail("all-jobs", jobs_of_all, "--all"),
)
"""The person's commands that cover all their boxes, and none of a colleague."""

MAIL = (
    Mail("send-plain", plain, "@{to.agent.handle}"),
    Mail("alike-name", alike, "NAME"),
    Mail("alike-handle", alike, "@NAME"),
    Mail("alike-address", alike, "NAME@{to.name}"),
    Mail("send-address", letter, AGENT),
    Mail("ask-handle", ask, "@{to.agent.handle}"),
    Mail("ask-address", ask, AGENT),
    Mail("ask-bare-name", ask, "{to.agent.handle}"),
    Mail("ask-bare-id", ask, "{to.agent.id}", Layout.sees),
    Mail("ask-id", ask, "{to.agent.id}@{to.name}"),
    Mail("ask-bare-service", ask, "{to.service}", Layout.sees),
    Mail("ask-service", ask, "{to.service}@{to.name}"),
    Mail("script-handle", ask_anonymously, "@{to.agent.handle}"),
    Mail("script-address", ask_anonymously, AGENT),
    Mail("script-bare-service", ask_anonymously, "{to.service}", Layout.sees),
    Mail("serve", serve, "{to.stage}@{to.name}"),
    Mail("service-state", service_state, ""),
    Mail("feed", feed, AGENT),
    Mail("misspelt", misspelt, "{to.agent.handle}x@{to.name}"),
    Mail("expect-answer", expect_answer, "@{to.terminal.handle}"),
    Mail("expect-notice", expect_notice, TERMINAL),
    Mail("expect-state", expect_state, "@{to.agent.handle}", applies=Layout.in_pool),
    Mail("wake-handle", wake, "@{to.agent.handle}", batch=one_for_each_recipient),
    Mail("wake-address", wake, AGENT, batch=one_for_each_recipient),
    Mail("many-all", to_all, "--all"),
    Mail("many-topic", to_topic, "--topic cryostat"),
    Mail("many-ask", ask_all, "--all"),
    Mail("many-wake", wake_all, "--all", batch=by_sender),
    *OVERSIGHT,
    Mail("turn-ended", turn_ended, ""),
    Mail("job", job, AGENT),
    Mail("job-late", late_job, AGENT),
    Mail("moved", moved, "", applies=Layout.in_pool),
    Mail("person", person, "human@{to.name}", Layout.has_inbox),
    Mail("stall", stall, "", applies=Layout.reports_to),
    Mail("held", held, AGENT, batch=by_recipient),
    Mail("names-while-off", names_while_off, "", batch=by_recipient, applies=Layout.works_without),
)

BETWEEN_PEOPLE = (
    Mail("send-handle", closed_handle, "@{to.terminal.handle}", applies=People.are_people),
    Mail("send-address", letter, AGENT, applies=People.are_people),
    Mail("ask-address", ask, AGENT, applies=People.are_people),
    Mail("ask-service", ask_and_hear_later, "{to.service}@{to.name}"),
    Mail("script-service", ask_anonymously, "{to.service}@{to.name}"),
    Mail("serve", serve, "{to.stage}@{to.name}"),
    Mail("service-state", service_state, ""),
    Mail("feed", feed, AGENT, applies=People.are_people),
    Mail("misspelt", misspelt, "{to.agent.handle}x@{to.name}", applies=People.are_people),
    Mail("receipts", receipts, AGENT, applies=People.are_people),
    Mail("expect-answer", expect_answer, TERMINAL, applies=People.are_people),
    Mail("expect-state", expect_state, AGENT, applies=People.are_people),
    Mail("wake-address", wake, AGENT, batch=one_for_each_recipient, applies=People.are_people),
    Mail("job", job, AGENT, applies=People.are_people),
    Mail("person", person, "human@{to.name}", applies=People.has_inbox),
    Mail("many-all", to_all, "--all --colleagues"),
    Mail("many-all-own", to_all, "--all"),
    Mail("many-topic", to_topic, "--topic cryostat --colleagues"),
    Mail("many-topic-own", to_topic, "--topic cryostat"),
    Mail("many-ask", ask_all, "--all --colleagues"),
    Mail("many-wake", wake_all, "--all --colleagues", batch=by_sender),
    *OVERSIGHT,
    Mail("turn-ended", turn_ended, "", applies=People.are_people),
    Mail("ask-at-hub", ask, AGENT_AT_HUB, applies=People.is_to_guest),
    Mail("receipts-at-hub", receipts, AGENT_AT_HUB, applies=People.is_to_guest),
    Mail("expect-at-hub", expect_answer, "{to.terminal.handle}@{to.hub.name}", applies=People.is_to_guest),
    Mail("wake-at-hub", wake, AGENT_AT_HUB, batch=one_for_each_recipient, applies=People.is_to_guest),
    Mail("held", held, AGENT, batch=by_recipient),
    Mail("names-while-off", names_while_off, "", batch=by_recipient, applies=People.is_to_hub),
)
"""Mail from each box of a user to each box of every other."""

TO_SOT_COMM = (
    Mail("send-sot-comm", plain_with_sot_comm, "@{to.handle}"),
    Mail("ask-sot-comm", ask_sot_comm, "@{to.handle}"),
)
"""Mail from each of a layout's boxes to each of its sot-comm boxes."""
