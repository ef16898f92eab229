"""Twelve messages, while the node is killed between any two of them.

After each message its receipt is printed, and held against what a reader finds who knows only the files: the mailboxes,
their cursors, and two tables of the node. The sessions are stand-ins for agent harnesses, as in ``day.py``; a script
without a name takes part over HTTP.
"""

from __future__ import annotations

import hashlib
import http.client
import json
import re
import shlex
import socket
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

from day import OTHER, Day, Session, X, spend  # type: ignore[import-not-found]  # beside this file

SHOWN_ID = re.compile(r", id (\w+)\] \[[^]]*\] (.*)")


class Script:
    """Something that is no session, and has no token."""

    def __init__(self, day: Day) -> None:
        self._path = f"{day.base}/sotbus/http.sock"

    def ask(self, method: str, path: str, body: object = None) -> dict[str, Any]:
        connection = http.client.HTTPConnection("localhost")
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.connect(self._path)
        connection.request(method, path, json.dumps(body), {"Content-Type": "application/json"})
        response = connection.getresponse()
        found: dict[str, Any] = json.loads(response.read())
        connection.close()
        if response.status >= 400:
            sys.exit(f"the script could not ask for {path}: {found}")
        return found


class Thread:
    """The messages so far, by their numbers."""

    def __init__(self, day: Day) -> None:
        self.day = day
        self.ids: list[str] = []

    def say(self, who: str, session: Session, text: str, *words: str) -> None:
        """Send a message, and kill the node. :param words: the command up to the text."""
        status, out, errors = session.run(words[0], "--json", *words[1:], text)
        if status != 0:
            sys.exit(f"{who} could not send {text!r}: {out}{errors}")
        self.note(who, session, text, json.loads(out))

    def note(self, who: str, sender: Session | Script, text: str, sent: dict[str, Any]) -> None:
        """Kill the node after a message, and print what is known of it."""
        self.ids.append(sent["id"])
        self.day.kill()
        print(f"{len(self.ids):>2}. {who:<22}{text:<28}{sent['outcome']:<11}{self.receipt(sender, sent['id'])}")

    def receipt(self, sender: Session | Script, message_id: str) -> str:
        """The states of a message as the node tells them. Ends the program where the files say something else."""
        if isinstance(sender, Script):
            found = sender.ask("GET", f"/v1/messages/{message_id}")
        else:
            found = json.loads(sender.run("message", "--json", message_id)[1])
        states = [fact["state"] for fact in found["facts"]]
        on_disk = self.states_on_disk(message_id)
        if states != on_disk:
            sys.exit(f"the receipt has {states}, and the files say {on_disk}")
        return " ".join(states)

    def states_on_disk(self, message_id: str) -> list[str]:
        """What the files say of a message."""
        lines = dict(self._lines())
        states: list[str] = []
        names = [message_id]
        while names[-1] in lines:
            place, number, line = lines[names[-1]]
            cursor = place.with_suffix(".cursor")
            count = int(cursor.read_text().split()[0]) if cursor.exists() else 0
            moved = handed_over(line)
            states.append("handed over" if states else "filed")
            if place.parent.name != "turn" or moved not in lines:
                states += ["shown"] * (count >= number)
                break
            names.append(moved)
        with closing(sqlite3.connect(f"file:{self.day.base}/state/sotbus/node.db?mode=ro", uri=True)) as store:
            acked = [name for (name,) in store.execute("SELECT message_id FROM acks") if name == message_id]
            kept = list(store.execute("SELECT message_id, re FROM kept_replies"))
        states += ["filed" for name, _ in kept if name == message_id]
        copies = {handed_over(line) for place, _, line in lines.values() if place.parent.name == "turn"}
        replies = [
            name
            for name, (_, _, line) in lines.items()
            if json.loads(line)["sotbus"].get("re") == message_id and name not in copies
        ]
        replies += [name for name, re in kept if re == message_id]
        return states + ["acked"] * len(acked) + ["replied"] * len(replies)

    def _lines(self) -> Iterator[tuple[str, tuple[Path, int, str]]]:
        """Every message by its ID, with its mailbox, the number of its line, and the line."""
        for path in (self.day.base / "state" / "sotbus" / "mail").glob("*/*.jsonl"):
            for number, line in enumerate(path.read_text().splitlines(), 1):
                yield json.loads(line)["sotbus"]["id"], (path, number, line)

    def read(self, session: Session, *words: str) -> str:
        """Poll, and return the ID of the last message that is shown."""
        out = session.run(*(words or ("poll",)))[1]
        found = SHOWN_ID.findall(out)
        if not found:
            sys.exit(f"there was no message: {out}")
        return str(found[-1][0])


def handed_over(line: str) -> str:
    """The ID under which a session gets a line that its subagent has not read."""
    return hashlib.sha256(f"{json.loads(line)['to']}\n{line}".encode()).hexdigest()


def turn(session: Session, event: str) -> None:
    """What a harness does when a subagent's turn begins or ends."""
    given = json.dumps({"session_id": OTHER, "cwd": "/", "agent_id": "a1", "agent_type": "reviewer"})
    hook = f"printf %s '{given}' | {shlex.quote(sys.executable)} -m sotbus hook {event} --harness claude"
    status, out, errors = session.command("sh", "-c", hook)
    if status != 0 or errors:
        sys.exit(f"the hook {event} failed: {out}{errors}")


def live_through(day: Day) -> None:
    api, web = Session(day, "claude", X, "api"), Session(day, "claude", OTHER, "web")
    fork, service = Session(day, "claude", X, "api"), Session(day, "claude", "", "")
    script = Script(day)
    web.run("join", "--name", "web")
    service.run("service", "register", "guard")
    thread = Thread(day)

    thread.say("api", api, "may I drop the old table?", "send", OTHER)
    thread.say("web", web, "who reads it?", "reply", thread.read(web, "poll", "--ack"))
    thread.say("api", api, "nobody, I think", "reply", thread.read(api))
    thread.read(web)
    turn(web, "subagent-start")
    thread.say("api, to a subagent", api, "is it in a backup?", "send", f"{OTHER}/reviewer")
    asked = thread.read(web, "inbox", "--for", "reviewer")
    thread.say("the subagent", web, "it is", "reply", "--as", "reviewer", asked)
    answer = thread.read(api)
    thread.say("api, to it", api, "then I drop it", "reply", answer)
    turn(web, "subagent-end")
    thread.say("api, after its turn", api, "dropped", "reply", answer)
    thread.read(web)
    thread.say("a fork, to a service", fork, "the table is gone", "send", "guard")
    thread.say("the service", service, "noted", "reply", thread.read(service))
    thread.say("the fork", fork, "bye", "reply", thread.read(fork))
    thread.read(service)
    question = {"to": "guard", "text": "is the table gone?", "from": "nightly"}
    thread.note("a script, over HTTP", script, question["text"], script.ask("POST", "/v1/messages", question))
    thread.say("the service", service, "since noon", "reply", thread.read(service))
    (reply,) = script.ask("GET", f"/v1/messages/{thread.ids[10]}/replies")["replies"]
    if reply["text"] != "since noon":
        sys.exit(f"the script got another reply: {reply}")

    print("\nIn the end:")
    for number, message_id in enumerate(thread.ids, 1):
        senders: dict[int, Session | Script]
        senders = {5: web, 2: web, 8: fork, 9: service, 10: fork, 11: script, 12: service}
        sender = senders.get(number, api)
        print(f"{number:>2}. {thread.receipt(sender, message_id)}")


if __name__ == "__main__":
    spend(live_through, "[http]\nsocket = true\n")
