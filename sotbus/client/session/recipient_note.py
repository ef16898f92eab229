"""The note that tells a sender what the recipient of its message is doing (docs/addressing.md, Sending)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.client.session import record as records
from sotbus.client.session.budget import PAUSE_REASONS
from sotbus.client.session.node_note import ask_node
from sotbus.client.session.node_presence import NodePresence, is_contained
from sotbus.client.session.session import agent_key, namespace_mark
from sotbus.client.session.status import (
    ENDINGS,
    FAILURES,
    IN_TURN,
    NO_WATCHER,
    EndingKind,
    Facts,
    ObstacleKind,
    Status,
    describe_state,
    judge,
)
from sotbus.machine.processes import is_stopped
from sotbus.wire.activity import Activity
from sotbus.wire.listing import SERVICE_STATES
from sotbus.wire.message import shown

if TYPE_CHECKING:
    from sotbus.client.session.client import Client
    from sotbus.folder.registry.entry import Entry

ONCE = "do not send it again"


def describe(
    name: str, status: Status, *, by_person: bool = False, is_quiet: bool = False, has_deadline: bool = False
) -> str:
    """Describe a recipient to the sender of a message. A wake is promised only if its status says so.

    :param by_person: whether the message was sent from the person's inbox.
    :param is_quiet: whether the message is one that wakes nobody.
    :param has_deadline: whether a service may begin it only for a limited time.
    """
    wakes = status.is_woken_by(is_person=by_person, is_quiet=is_quiet)
    start = f"{name} {_condition(status)}"
    if status.obstacle in (EndingKind.DIED, EndingKind.ENDED):
        return f"{start}, and reads no mail until it is resumed"
    if status.pause and status.doing in SERVICE_STATES and has_deadline:
        return f"{start}, and runs your request only if it is resumed in time"
    if status.pause and status.doing in SERVICE_STATES:
        return f"{start}. Your message is stored, and is handled when its user resumes it; {ONCE}"
    if status.doing == Activity.DOWN and has_deadline:
        return f"{start}, and runs your request only if it starts again in time"
    if status.doing == Activity.DOWN:
        return f"{start}. Your message is stored, and is handled when the service starts again; {ONCE}"
    if status.doing == Activity.SUSPENDED:
        return start
    if status.has_menu:
        return f"{start}. Your message is stored, but no mail wakes it until its user has answered the menu; {ONCE}"
    if status.unwakeable:
        when = "once its turn has ended, " if status.state in IN_TURN else ""
        return (
            f"{start}, and {when}nothing can wake it: {status.unwakeable}. Your message is stored, and is "
            f"read when the session is next active; {ONCE}"
        )
    if status.obstacle in (ObstacleKind.BLOCKED, EndingKind.CLOSED):
        return start
    if status.pause or status.obstacle:
        return f"{start}. {_outlook(status, by_person=by_person, wakes=wakes)}"
    if status.sleeps_until and wakes:
        return f"{name} is asleep, and is being woken to read it"
    is_idle = status.doing in (Activity.IDLE, Activity.DONE)
    if is_idle and is_quiet:
        return f"{start}, and a quiet message does not wake it"
    if is_idle and wakes:
        return f"{start}, and is being woken to read it"
    return start


def _condition(status: Status) -> str:
    """Name a recipient's obstacle or else its state, and its pause, in words that follow its name."""
    pause = PAUSE_REASONS.get(status.pause)
    if pause and (status.state == Activity.PAUSED or status.obstacle in (ObstacleKind.BUDGET, ObstacleKind.PAUSED)):
        return f"is {pause}"
    # For these obstacles, its state tells a sender more.
    if status.obstacle in (ObstacleKind.SUSPENDED, EndingKind.CLOSED, ObstacleKind.UNWAKEABLE):
        text = f"is {describe_state(status.doing)}"
    else:
        text = status.sentence()
    return f"{text}. It is also {pause}" if pause else text


def _outlook(status: Status, *, by_person: bool, wakes: bool) -> str:
    """Say what becomes of a message to a session that is paused or has an obstacle."""
    if status.pause and wakes:
        return "Your mail still wakes it; other mail waits for 'sotbus resume'"
    if status.pause and not by_person:
        return f"Your message is stored, but will not wake it until its user resumes it; {ONCE}"
    if status.obstacle in FAILURES and by_person and wakes:
        return "Your mail makes it try again"
    if status.obstacle in FAILURES:
        when = "when it goes on" if status.retry_at else "once a turn succeeds, which may need its user"
        return f"Your message is stored, and is read {when}; {ONCE}"
    return f"Your message is stored; {ONCE}"


def handle_note(client: Client, handle: str, entry: Entry, *, only_unwakeable: bool = False) -> str:
    """Describe the holder of a handle to a command that has appended to its inbox, without asking the node.

    :param only_unwakeable: return ``""`` unless nothing can wake it or it is down.
    """
    status = judge_holder(client, handle, entry)
    if only_unwakeable and not (status.unwakeable or status.obstacle in (*ENDINGS, ObstacleKind.DOWN)):
        return ""
    if (
        entry.harness
        and status.doing in IN_TURN
        and not (status.pause or status.unwakeable or status.obstacle in FAILURES)
    ):
        return f"@{handle} was {describe_state(status.doing)} when it last reported"
    return describe(f"@{handle}", status)


def judge_holder(client: Client, handle: str, entry: Entry) -> Status:
    """Judge the session that holds a registry entry, by the comm folder and this box's processes alone."""
    if entry.is_spawning:
        from sotbus.client.session.starting import judge_spawn

        if status := judge_spawn(client, handle, entry):
            return status
    is_here = entry.is_on(client.box.declared_host)
    budget = client.settings.wake_budget if is_here else 1  # another box has its own config
    facts = Facts(_record(client, entry), entry, budget, is_agent=bool(entry.harness))
    facts.is_alive = entry.is_alive(client.session)
    if entry.is_service:
        from sotbus.client.session.service_mark import read_run

        facts.service = read_run(entry, client.session, client.clock())
    elif entry.has_exited(client.session):
        return Status(Activity.PARKED)
    if facts.is_alive is False and facts.record is not None:
        from sotbus.client.session.ending import find_ending

        facts.ending = find_ending(client.box.harnesses, facts.record, 0.0, is_local=False)  # only a node knows when
    if facts.is_alive and entry.process and entry.pidns == client.session.pidns:
        facts.is_stopped = is_stopped(entry.process.pid, client.box.proc)
    if facts.record is not None and facts.record.failure.kind:
        from sotbus.client.session.failure import recorded_failure

        facts.failure = recorded_failure(facts.record)
    if entry.harness:
        facts.unwakeable = _why_out_of_reach(client, entry, facts.record)
    return judge(facts, client.clock())


def will_be_woken(client: Client) -> bool:
    """Check whether mail will wake the calling session once its turn has ended, unless it is paused."""
    kind, record = client.box.harnesses.named(client.session.harness), records.load_own_record(client)
    if not (kind and record.turn.activity and record.interactive):
        return False
    if found := ask_node(client, client.box.declared_host, record.instance):
        return not found.unwakeable
    return bool(record.hooks.watcher) or (
        kind.harness.has_watcher and not (kind.harness.needs_waker and is_contained(client))
    )


def _why_out_of_reach(client: Client, entry: Entry, record: records.Record | None) -> str:
    """Return why no node can wake the agent that holds a registry entry, or ``""`` if one may."""
    node = NodePresence(client, entry.host)
    if node.pidns is None and entry.workspace_id:  # a daemon that does not report its presence watches it
        return ""
    if not node.runs:
        return f"no node runs on {shown(entry.host)}"
    if not node.is_outside(entry.pidns):
        return ""
    if record is None or record.pending:
        return "it runs in a container that has not reached the node"
    return "" if record.hooks.watcher else NO_WATCHER


def _record(client: Client, entry: Entry) -> records.Record | None:
    """Read the record of the session that holds a registry entry. Return None if it has none."""
    stored, process = records.Records(client.folder, client.box, entry.host), entry.process
    marks = dict.fromkeys((namespace_mark(entry.pidns), ""))
    keys = [
        agent_key(entry.harness, process.pid, str(process.start), entry.conversation, mark) for mark in marks if process
    ]
    for key in (*keys, entry.slot):
        record = (
            records.read(client.folder.files, stored.path(key)) if key and "/" not in f"{key}{entry.host}" else None
        )
        if record is not None and record.instance == entry.instance:
            return record
    if process is None or not entry.instance or "/" in f"{entry.instance}{entry.host}":
        return None
    record = records.read(
        client.folder.files, stored.path_of_id(entry.instance)
    )  # another session's start removes a dead one's file
    return record if record and record.process.matches(process) and entry.is_alive(client.session) is False else None
