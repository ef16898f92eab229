"""Makes years of use out of one real day.

:func:`live_a_day` runs conversations through the real hooks, commands and node. :class:`Day` copies every file, line,
registry entry and row of the store that mentions one of them, under new IDs and earlier dates. What the node would have
indexed or forgotten since is left to its own code, in :func:`upkeep`.
"""

from __future__ import annotations

import json
import os
import re
import sqlite3
import subprocess
import sys
import uuid
from collections import Counter
from contextlib import closing
from datetime import datetime
from functools import lru_cache
from pathlib import Path
from typing import Any

from benchmarks.agent_place import SOTBUS, Parent
from benchmarks.node_place import NodePlace, ask
from sotbus.folder.mailbox import cursor
from sotbus.folder.mailbox.reader import advance, look_at
from sotbus.machine.processes import start_ticks
from sotbus.state.messages.lines import ALPHABET
from sotbus.wire import message

DAY_S = 86_400
TEXT = "The build fails in tests/unit/test_parser.py; please look at the change to the grammar. " * 2

CONVERSATIONS = ("killed worktree", "subagent unread", "killed", "worktree", "", "unread", "subagent", "", "")
"""What is special about each agent of a day. The tenth conversation is the coordinator that writes to them."""

UPKEEP = """\
import os, sys
from sotbus.state import config as setup
from sotbus.state.log.log import EventLog
from sotbus.core.send.repeats import Repeats
from sotbus.node.state import build_sessions, load_state
from sotbus.state.store.store import Store
from sotbus.node.upkeep import Upkeep

found = setup.read(os.environ, None)
store = Store(found.store)
state = load_state(found, store, build_sessions(found, store), found.make_client(), EventLog(None))
state.sessions.instances.park_dead()
state.receipts.index.update()
store.expire()
Upkeep(state, Repeats(store, None, None)).expire()
state.receipts.index.close()
store.close()
"""

_ULID = re.compile(rb"\b[0-7][0-9A-HJKMNP-TV-Z]{25}\b|\b[0-9a-f]{64}\b")
"""A message ID; that of handed-over mail is a hash."""

_STAMP = rb"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ"
_TIMES = ("at", "since", "seen")


class Agent(Parent):
    """A conversation of Claude Code, after its start hook."""

    def __init__(self, place: NodePlace, project: str) -> None:
        self.id, self.project = str(uuid.uuid4()), place.base / "projects" / project
        self.project.mkdir(parents=True, exist_ok=True)
        own = {"CLAUDE_CODE_SESSION_ID": self.id, "CLAUDE_PROJECT_DIR": str(self.project)}
        super().__init__(self.project / "claude", place.environ | own)
        self.handle = self.hook("start", source="startup").partition("Your address is ")[2].partition("@")[0]
        if not self.handle:
            raise RuntimeError(f"the start hook did not join in {project}")

    def hook(self, event: str, **fields: str) -> str:
        given = json.dumps({"session_id": self.id, "cwd": str(self.project), "background_tasks": [], **fields})
        return self.run(SOTBUS, "hook", event, "--harness", "claude", given=given).output


class Sender:
    """This process as a conversation, on a kept connection."""

    def __init__(self, place: NodePlace, conversation: str = "") -> None:
        self._socket = place.connect_to(str(Path(place.socket).with_name("agent.sock")))
        self.process = {"pid": os.getpid(), "start": int(start_ticks(os.getpid()) or 0)}
        conversation = conversation or str(uuid.uuid4())
        self.id = self.call("register", harness="claude", conversation=conversation, **self.process)["id"]

    def call(self, op: str, **payload: object) -> dict[str, Any]:
        found = ask(self._socket, op, payload)
        if not found.get("ok"):
            raise RuntimeError(f"{op} failed: {found}")
        return found

    def send(self, to: str, **more: str) -> str:
        return str(self.call("send", to=to, text=TEXT, **more)["id"])

    def close(self) -> None:
        self._socket.close()


def unlimited_place(base: Path, host: str) -> NodePlace:
    """A place with the default settings, except for the rate limit."""
    place = NodePlace(base, host)
    (place.config / f"{host}.toml").write_text("[limits]\nsender_per_min = 1000000\n")
    return place


def live_a_day(place: NodePlace, conversations: tuple[str, ...] = CONVERSATIONS) -> list[str]:
    """Run a node and a day's conversations. Returns the texts that identify them: IDs, processes and worktrees."""
    marks = []
    with place.running(), closing(Sender(place)) as lead:
        for number, traits in enumerate(conversations):
            worktree = f"w{os.urandom(5).hex()}"
            with closing(Agent(place, worktree if "worktree" in traits else f"project{number % 3}")) as agent:
                marks += [agent.id, worktree, f"-{agent.process.pid}-{start_ticks(agent.process.pid)}"]
                agent.hook("prompt")
                if "subagent" in traits:
                    agent.hook("subagent-start", agent_id="a1", agent_type="reviewer")
                    lead.send(f"{agent.id}/reviewer")
                    agent.hook("subagent-end", agent_id="a1")
                question, news = lead.send(agent.id, key=agent.id), lead.send(agent.id)
                lead.send(agent.handle)
                agent.run(SOTBUS, "poll", expect=news)
                agent.run(SOTBUS, "reply", question, TEXT, expect="delivered")
                agent.run(SOTBUS, "ack", news)
                agent.hook("turn-end")
                if "killed" not in traits:
                    agent.hook("end", reason="other")
            if "unread" in traits:
                lead.send(agent.id)
        lead.call("release")
    upkeep(place)
    return [*marks, lead.id]


def upkeep(place: NodePlace) -> None:
    """What a running node does each minute and each hour. No node may run."""
    subprocess.run([sys.executable, "-P", "-c", UPKEEP], env=place.environ, cwd=place.base, check=True)


def _state(place: NodePlace) -> Path:
    return place.base / "state" / "sotbus"


def _files(place: NodePlace) -> list[str]:
    roots = (place.comm, _state(place) / "mail", place.base / ".cache")
    return [f"{folder}/{name}" for root in roots for folder, _, names in os.walk(root) for name in names]


def _tables(database: sqlite3.Connection) -> list[str]:
    return [name for (name,) in database.execute("SELECT name FROM sqlite_master WHERE type = 'table'")]


def census(place: NodePlace) -> Counter[str]:
    """Count files by folder and suffix, lines of handles' inboxes, registry entries, and rows by table."""
    found: Counter[str] = Counter()
    for path in _files(place):
        folder, name = os.path.split(path)
        found[f"{os.path.basename(folder)}/*{os.path.splitext(name)[1] if '__sotbus' not in name else ''}"] += 1
    found["inbox lines"] = sum(path.read_bytes().count(b"\n") for path in place.comm.glob("inbox/*.jsonl"))
    found["registry entries"] = len(json.loads((place.comm / "registry.json").read_bytes())["agents"])
    for name in ("node.db", "messages.db"):
        with closing(sqlite3.connect(_state(place) / name)) as database:
            for table in _tables(database):
                found[f"{name} {table}"] = database.execute(f"SELECT count(*) FROM {table}").fetchone()[0]
    return +found


class Day:
    """What the conversations with these marks have left in a place. No node may run.

    :param length_s: the time between two copies.
    """

    def __init__(self, place: NodePlace, marks: list[str], length_s: int = DAY_S) -> None:
        self._place = place
        self._length_s = length_s
        is_own = re.compile("|".join(map(re.escape, marks)).encode()).search
        self._files: dict[bytes, bytes] = {}
        self._lines: dict[bytes, bytes] = {}
        for path in map(os.fsencode, _files(place)):
            data = Path(os.fsdecode(path)).read_bytes()
            if is_own(path):
                self._files[path] = data
            elif path.endswith(b".jsonl") and b"/inbox/" in path:  # shared with the project's other conversations
                self._lines[path] = b"".join(filter(is_own, data.splitlines(keepends=True)))
        # Subagents' mailboxes are named by a hash, and the node removes them after two days.
        ulids = {one for data in (*self._files.values(), *self._lines.values()) for one in _ULID.findall(data)}
        ulids |= {one for path in _state(place).glob("mail/turn/*.jsonl") for one in _ULID.findall(path.read_bytes())}
        self._changing = re.compile(b"|".join([*(re.escape(one.encode()) for one in marks), _STAMP, _ULID.pattern]))
        entries = json.loads((place.comm / "registry.json").read_bytes())["agents"]
        self._entries = json.dumps({name: entry for name, entry in entries.items() if is_own(name.encode())}).encode()
        self._rows: dict[str, tuple[list[str], list[tuple[Any, ...]]]] = {}
        with closing(sqlite3.connect(_state(place) / "node.db")) as database:
            for table in set(_tables(database)) - {"rows"}:
                found = database.execute(f"SELECT * FROM {table}")
                names = [column[0] for column in found.description]
                own = [row for row in found if is_own(repr(row).encode()) or repr(row[0])[1:-1].encode() in ulids]
                self._rows[table] = names, own

    def repeat(self, days_ago: range) -> None:
        """Add a copy for each of these days."""
        registry = self._place.comm / "registry.json"
        document = json.loads(registry.read_bytes())
        with closing(sqlite3.connect(_state(self._place) / "node.db")) as database, database:
            for ago in reversed(days_ago):
                self._copy_files(ago)
                document["agents"] |= json.loads(self._aged(self._entries, ago))
                for table, (names, rows) in self._rows.items():
                    aged = [[self._value(*pair, ago) for pair in zip(names, row, strict=True)] for row in rows]
                    database.executemany(f"INSERT OR IGNORE INTO {table} VALUES ({','.join('?' * len(names))})", aged)
        registry.write_text(json.dumps(document, indent=2))
        reader = self._place.client("reader")
        for handle in (Path(os.fsdecode(path)).stem for path in self._lines if self._lines[path]):  # they were read
            advance(reader, handle, look_at(reader, handle, print))
        upkeep(self._place)
        with closing(sqlite3.connect(_state(self._place) / "node.db")) as database:
            database.execute("VACUUM")  # a real store never holds all those rows at once
        self._drop_expired(days_ago[-1])

    def counterpart(self, mark: str, ago: int) -> str:
        """Return what a conversation's ID or a handle is in a copy."""
        return self._aged(mark.encode(), ago).decode()

    def _drop_expired(self, ago: int) -> None:
        """To save time, stop copying what the node has removed of the oldest day. Later copies are older still."""
        self._files = {path: data for path, data in self._files.items() if os.path.exists(self._aged(path, ago))}
        listed = json.loads((self._place.comm / "registry.json").read_bytes())["agents"]
        if not listed.keys() & json.loads(self._aged(self._entries, ago)).keys():
            self._entries = b"{}"
        with closing(sqlite3.connect(_state(self._place) / "node.db")) as database:
            for table, (names, rows) in self._rows.items():
                query = f"SELECT 1 FROM {table} WHERE {names[0]} = ?"
                rows[:] = [row for row in rows if database.execute(query, [self._value("", row[0], ago)]).fetchone()]

    def _copy_files(self, ago: int) -> None:
        copies = {path: self._aged(data, ago) for path, data in self._files.items()}
        for path, data in copies.items():
            if path.endswith(b".cursor"):
                lines = copies[path.replace(b"/read/", b"/inbox/").removesuffix(b".cursor") + b".jsonl"].splitlines()
                count = int(data.split()[0])
                data = cursor.written_form(count, lines[count - 1])
            elif path.endswith(b".json"):
                data = json.dumps(
                    {name: self._value(name, one, ago) for name, one in json.loads(data).items()}
                ).encode()
            fd = os.open(self._aged(path, ago), os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
            os.write(fd, data)
            os.utime(fd, (os.fstat(fd).st_mtime - ago * self._length_s,) * 2)
            os.close(fd)
        for path, data in self._lines.items():
            with open(path, "ab") as file:
                file.write(self._aged(data, ago))

    def _value(self, name: str, value: Any, ago: int) -> Any:
        if name in _TIMES and isinstance(value, float):
            return value - ago * self._length_s
        return self._aged(value.encode(), ago).decode() if isinstance(value, str) and len(value) > 9 else value

    def _aged(self, data: bytes, ago: int) -> bytes:
        return self._changing.sub(lambda found: _renamed(found[0], ago, self._length_s), data)


@lru_cache(maxsize=1000)
def _renamed(old: bytes, ago: int, length_s: int) -> bytes:
    """The counterpart of a stamp, a message ID or a mark on an earlier day."""
    text = old.decode()
    if re.fullmatch(_STAMP, old):
        return message.stamp(datetime.fromisoformat(text).timestamp() - ago * length_s).encode()
    if len(old) == 64:
        return f"{ago:05}{text[5:]}".encode()
    if _ULID.fullmatch(old):
        ms = sum(ALPHABET.index(one) << 5 * at for at, one in enumerate(reversed(text[:10]))) - ago * length_s * 1000
        return "".join(ALPHABET[ms >> shift & 31] for shift in range(45, -1, -5)).encode() + old[10:]
    if text.startswith("-"):
        return f"{text}{ago:05}".encode()
    made = uuid.uuid5(uuid.NAMESPACE_OID, f"{text} {ago}")
    return (f"w{made.hex[:10]}" if text.startswith("w") else str(made)).encode()
