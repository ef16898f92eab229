"""The mail check of sot-comm 0.7's Stop hook (``comm/work_state/hooks/comm-status-idle.sh`` at bf253587).

Left out: its reminders, its warnings, and all of the work state but the end of a turn.
"""

import json

from .client import Session
from .folder import stamp

HOLD = "the stand-in holds this turn for mail"


def stop(env, cwd, conversation):
    """Run the hook at a turn's end. Return its output, which is empty unless it holds the turn."""
    session = Session(env, cwd)
    folder, handle = session.folder, session.handle
    if not folder.entry(handle) or session.is_of_another_row(handle):
        return ""
    with folder.editing() as agents:
        agents[handle]["stop_at"] = stamp()
    inbox, cursor = folder.path / f"inbox/{handle}.jsonl", folder.path / f"read/{handle}.cursor"
    lines = [json.loads(line) for line in inbox.read_text().splitlines()] if inbox.exists() else []
    shown = int(cursor.read_text().split()[0]) if cursor.exists() else 0
    unread = sum(line["to"] == handle != line["from"] for line in lines[shown:])
    tick, counts = folder.path / f"state/mail-{conversation}.tick", f"{len(lines)}:{unread}"
    if unread and not (tick.exists() and tick.read_text().rstrip("\n") == counts):
        tick.parent.mkdir(exist_ok=True)
        tick.write_text(counts)
        return json.dumps({"decision": "block", "reason": HOLD})
    with folder.editing() as agents:
        del agents[handle]["stop_at"]
        agents[handle].pop("floor", None)
    return ""
