"""Writes the mail and the jobs of a long time straight into the files of a stopped node.

The lines have the form of those that the node files, which :meth:`PastMail.check_form` checks.
"""

from __future__ import annotations

import json
import os
import random
import sqlite3
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.node_place import NodePlace
from sotbus.client.state_folder import StateMail
from sotbus.comm import Folder
from sotbus.folder.folder import replace_file
from sotbus.folder.mailbox import cursor
from sotbus.plugin.catalog import DEFAULTS
from sotbus.state.messages.lines import new_ulid
from sotbus.wire import message

WORDS = (
    *"the a of to in is and for with please build test fails passes branch merge review parser grammar lock".split(),  # noqa: SIM905
    *("epoch", "loss", "0.0312", "src/io/reader.py:88", '"quoted"', "naïve", "完了", "✓", "C:\\data", "done.\n"),
)
TEXT_WORDS = {8: 50, 30: 35, 120: 13, 1200: 2}
"""Lengths of texts in words, from about 40 bytes to 8 KB, each with its percentage."""

REPLIES = 0.3
"""The share of a conversation's messages that answer the one before."""


def varied_texts(count: int) -> list[str]:
    """Return the same texts in every run."""
    chance = random.Random(count)
    lengths = chance.choices(list(TEXT_WORDS), list(TEXT_WORDS.values()), k=count)
    return [" ".join(chance.choices(WORDS, k=length)).strip() for length in lengths]


class Mailbox(NamedTuple):
    folder: Folder
    key: str
    name: str = ""
    """The handle of the session, if ``key`` is its ID."""


class Party(NamedTuple):
    """A session that sends and receives."""

    id: str
    handle: str


class PastMail:
    """Collects lines in the order of their times, and appends them at :meth:`flush`."""

    def __init__(self, place: NodePlace) -> None:
        self._node = place.name
        self._state = place.base / "state" / "sotbus"
        self._handles = Folder(str(place.comm))
        self._instances = StateMail(DEFAULTS, str(self._state), "instance")
        self._services = StateMail(DEFAULTS, str(self._state), "service")
        self._chance = random.Random(0)
        self._texts = [json.dumps(text, ensure_ascii=False) for text in varied_texts(1000)]
        self._lines: dict[Mailbox, list[str]] = {}
        self._last_at: dict[Mailbox, float] = {}
        self._added: dict[Mailbox, int] = {}

    def by_id(self, party: Party) -> Mailbox:
        return Mailbox(self._instances, party.id, party.handle)

    def by_handle(self, handle: str) -> Mailbox:
        return Mailbox(self._handles, handle)

    def of_service(self, name: str) -> Mailbox:
        return Mailbox(self._services, name)

    def line(self, sender: Party, to: Mailbox, at: float, re: str = "") -> tuple[str, str]:
        """Return a new message's ID and line."""
        message_id = new_ulid(at, self._node)
        thread = f'"thread":"{re}","re":"{re}",' if re else ""
        to_name = f',"to_name":"{to.name}"' if to.name and not re else ""
        origin = f'"kind":"instance","id":"{sender.id}","node":"{self._node}","label":"{sender.handle}","attested":true'
        return message_id, (
            f'{{"from":"{sender.handle}","to":"{to.key}","repo":"{sender.handle.rpartition("-")[0]}",'
            f'"msg":{self._chance.choice(self._texts)},"ts":"{message.stamp(at)}",'
            f'"sotbus":{{"id":"{message_id}",{thread}"origin":{{{origin}}}{to_name}}}}}'
        )

    def check_form(self, mailbox: Mailbox) -> None:
        """Raise RuntimeError unless a written reply has the fields of the real one that begins this mailbox."""
        real = Path(mailbox.folder.inbox(mailbox.key)).read_text().partition("\n")[0]
        _, written = self.line(Party("id", "handle"), mailbox, 0, "question")
        if _field_names(written) != _field_names(real):
            raise RuntimeError(f"the node files {real}, but the past has {written}")

    def send(self, sender: Party, to: Mailbox, at: float, re: str = "") -> str:
        message_id, line = self.line(sender, to, at, re)
        self.add(to, line, at)
        return message_id

    def converse(self, parties: Sequence[Party], others: Sequence[Mailbox], times: Sequence[float]) -> None:
        """Write a message at each time, from one of the parties to another or to one of the other mailboxes."""
        own = {self.by_id(party): party for party in parties}
        mailboxes = [*own, *others]
        question: tuple[str, Party, Party] | None = None
        for at in times:
            if question is not None and self._chance.random() < REPLIES:
                message_id, asker, asked = question
                self.send(asked, self.by_id(asker), at, message_id)
                question = None
                continue
            sender = self._chance.choice(parties)
            to = self._chance.choice(mailboxes)
            message_id = self.send(sender, to, at)
            if to in own:
                question = (message_id, sender, own[to])

    def add(self, to: Mailbox, line: str, at: float) -> None:
        self._lines.setdefault(to, []).append(line)
        self._last_at[to] = at

    def flush(self) -> None:
        for mailbox, lines in self._lines.items():
            path = mailbox.folder.inbox(mailbox.key)
            with open(path, "a", encoding="utf-8", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
                file.write("\n".join(lines) + "\n")
            os.utime(path, (self._last_at[mailbox],) * 2)
            self._added[mailbox] = self._added.get(mailbox, 0) + len(lines)
        self._lines.clear()

    def mark_read(self) -> None:
        """Flush, and move each cursor by as many lines as were added."""
        self.flush()
        for mailbox, added in self._added.items():
            set_cursor(mailbox, _read_lines(mailbox) + added)
        self._added.clear()


def _field_names(line: str) -> object:
    return json.loads(
        line, object_pairs_hook=lambda pairs: [(name, isinstance(value, list) and value) for name, value in pairs]
    )


def _read_lines(mailbox: Mailbox) -> int:
    path = Path(mailbox.folder.cursor(mailbox.key))
    return int(path.read_bytes().split()[0]) if path.exists() else 0


def set_cursor(mailbox: Mailbox, count: int) -> None:
    """Mark a mailbox's first lines as read, and leave the hint that a reader does."""
    folder, key = mailbox.folder, mailbox.key
    start = 0
    with open(folder.inbox(key), "rb") as file:
        for _ in range(count - 1):
            start += len(file.readline())
        last = file.readline().removesuffix(b"\n")
        inode = os.fstat(file.fileno()).st_ino
    replace_file(folder.cursor(key), cursor.written_form(count, last), sweeps=False, syncs=False)
    if start + len(last) >= cursor.HINT_WORTH_BYTES:
        cursor.write_hint(folder, key, cursor.Hint(inode, count, start, start + len(last) + 1, cursor.cksum(last)))


class PastJobs:
    """Copies of the node's only job, with its log and its notice. They replace it."""

    def __init__(self, place: NodePlace, mail: PastMail, owner: Party) -> None:
        self._node = place.name
        self._mail = mail
        self._state = place.base / "state" / "sotbus"
        mailbox = mail.by_id(owner)
        path = Path(mailbox.folder.inbox(mailbox.key))
        self._line = json.loads(path.read_bytes())
        path.write_bytes(b"")
        with closing(sqlite3.connect(self._state / "node.db")) as database:
            database.row_factory = sqlite3.Row
            self._job = dict(database.execute("SELECT * FROM jobs").fetchone())
            self._notice = dict(
                database.execute("SELECT * FROM notices WHERE id = ?", [self._job["notice"]]).fetchone()
            )
            (self._last_notice,) = database.execute("SELECT max(id) FROM notices").fetchone()
        self._rows: dict[str, list[dict[str, Any]]] = {"jobs": [], "notices": []}

    def add(self, owner: Party, at: float) -> None:
        number = len(self._rows["jobs"]) + 1
        notice = self._last_notice + number
        message_id = new_ulid(at, self._node)
        log = self._state / "jobs" / f"{number}.log"
        log.write_text("done\n")
        os.utime(log, (at, at))
        text = self._notice["text"].replace("Job 1 ", f"Job {number} ").replace("/1.log", f"/{number}.log")
        fields = json.loads(self._notice["fields"]) | {"job": number, "log": str(log)}
        status = json.dumps(json.loads(self._job["status"]) | {"log": str(log)})
        whose = {"owner": owner.id, "owner_name": owner.handle, "recipient": owner.id}
        own = {"id": number, "status": status, "started": at - 1, "ended": at, "notice": notice}
        self._rows["jobs"].append(self._job | whose | own)
        own = {"id": notice, "message_id": message_id, "text": text, "fields": json.dumps(fields), "at": at}
        self._rows["notices"].append(self._notice | {"recipient": owner.id, "target": owner.id} | own)
        more = self._line["sotbus"] | {"id": message_id, "notice": fields, "to_name": owner.handle}
        line = self._line | {"to": owner.id, "msg": text, "ts": message.stamp(at), "sotbus": more}
        self._mail.add(self._mail.by_id(owner), json.dumps(line, separators=(",", ":")), at)

    def store(self) -> None:
        with closing(sqlite3.connect(self._state / "node.db")) as database, database:
            database.execute("DELETE FROM jobs")
            database.execute("DELETE FROM notices WHERE id = ?", [self._notice["id"]])
            for table, rows in self._rows.items():
                places = ", ".join(f":{column}" for column in rows[0])
                database.executemany(f"INSERT INTO {table} VALUES ({places})", rows)
