"""The note that tells a sender what the recipient of its message is doing (docs/addressing.md, Sending)."""

from __future__ import annotations

from sotbus.comm.session import record as records
from sotbus.comm.session.budget import PAUSE_REASONS, pause_reason
from sotbus.comm.session.node_presence import NodePresence
from sotbus.comm.session.session import agent_key, namespace_mark
from sotbus.comm.session.work_state import STATES
from sotbus.wire.message import shown

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.comm.registry.entry import Entry
    from sotbus.comm.session.client import Client

MEANINGS = {
    records.BLOCKED: "blocked, waiting for its user",
    "suspended": "suspended, and reads no mail until its user continues it",
    "inbox": "a person's inbox; an answer may take hours",
    "parked": "closed, and reads no mail until it is resumed",
}
"""The description of each state whose name alone would not tell a sender what to expect."""

NO_WATCHER = "no hook of it waits for mail"


def state_note(name: str, state: str, pause: str = "", *, by_person: bool = False, unwakeable: str = "") -> str:
    """Describe a recipient to the sender of a message.

    :param pause: the reason for the recipient's pause, if it is paused.
    :param by_person: whether the message was sent from the person's inbox, and so passes a pause.
    :param unwakeable: the reason why nothing can wake the recipient, if that is so.
    """
    if pause in PAUSE_REASONS and by_person:
        return f"{name} is {PAUSE_REASONS[pause]}. Your mail still wakes it; other mail waits for 'sotbus resume'"
    if pause in PAUSE_REASONS:
        return (
            f"{name} is {PAUSE_REASONS[pause]}. Your message is stored, but will not wake it until its user resumes "
            "it; do not send it again"
        )
    if unwakeable:
        when = "once its turn has ended, " if state in (records.WORKING, records.BLOCKED) else ""
        return (
            f"{name} is {MEANINGS.get(state, state)}, and {when}nothing can wake it: {unwakeable}. Your message is "
            "stored, and is read when the session is next active; do not send it again"
        )
    return f"{name} is {MEANINGS.get(state, state)}"


def handle_note(client: Client, handle: str, entry: Entry, *, only_unwakeable: bool = False) -> str:
    """Describe the holder of a handle without a node, by what its hooks or the session itself last reported.

    :param only_unwakeable: return ``""`` unless nothing can wake it.
    """
    unwakeable = why_unwakeable(client, entry)
    if only_unwakeable and not unwakeable:
        return ""
    record = _record(client, entry)
    state = entry.state if entry.state in STATES else records.IDLE
    if record is not None and record.activity and (record.activity != records.IDLE or state == records.WORKING):
        state = record.activity
    budget = client.settings.wake_budget if entry.is_on(client.box.declared_host) else 1  # that box has its own config
    return state_note(f"@{handle}", state, pause_reason(record, budget), unwakeable=unwakeable)


def why_unwakeable(client: Client, entry: Entry) -> str:
    """Return why no node can wake the agent that holds a registry entry, or ``""`` if one may, or it is no agent."""
    if not entry.harness:
        return ""
    node = NodePresence(client, entry.host)
    if node.pidns is None and entry.workspace_id:  # a daemon that does not report its presence watches it
        return ""
    if not node.runs:
        return f"no node runs on {shown(entry.host)}"
    if not node.is_outside(entry.pidns):
        return ""
    if (record := _record(client, entry)) is None or record.pending:
        return "it runs in a container that has not reached the node"
    return "" if record.watcher else NO_WATCHER


def _record(client: Client, entry: Entry) -> records.Record | None:
    """Read the record of the session that holds a registry entry. Return None if it has none."""
    stored, process = records.Records(client.folder, client.box, entry.host), entry.process
    marks = dict.fromkeys((namespace_mark(entry.pidns), ""))
    keys = [
        agent_key(entry.harness, process.pid, str(process.start), entry.conversation, mark) for mark in marks if process
    ]
    for key in (*keys, entry.slot):
        record = records.read(stored.path(key)) if key and "/" not in f"{key}{entry.host}" else None
        if record is not None and record.instance == entry.instance:
            return record
    return None
