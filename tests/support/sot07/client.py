"""``sotd comm``: join, send, poll and leave."""

import fcntl
import hashlib
import os
import re
import sys
from pathlib import Path
from typing import NamedTuple

from .folder import Folder, replace, require_live, stamp
from .frames import Refusal, call, socket_path

ANSWER_S = 5


class Result(NamedTuple):
    status: int
    out: str
    err: str


def comm(env, cwd, command, *words):
    """Run a command in this process, for the project ``cwd``. $SOT_WORKSPACE_ID puts it inside that row."""
    try:
        return Result(0, getattr(Session(env, cwd), command)(*words) + "\n", "")
    except Refusal as refusal:
        return Result(1, "", f"FAILED{f' -> {words[0]}' if command == 'send' else ''}: {refusal}\n")


def part(text, limit):
    return re.sub(r"(?:[^A-Za-z0-9._])+", "-", text).strip("-")[:limit].removesuffix("-") or "x"


def digest(text):
    return hashlib.sha256(text.encode()).hexdigest()[:6]


class Session:
    def __init__(self, env, cwd):
        self.env, self.folder, self.root = env, Folder(env), Path(cwd).resolve()
        self.row = env.get("SOT_WORKSPACE_ID", "")
        slot = self.folder.path / "self" / f"{self.folder.host}__{self.row or 'nopane'}.txt"
        self.self_file = Path(env.get("SOT_COMM_SELF_FILE") or slot)
        lines = self.self_file.read_text().splitlines() if self.self_file.exists() else []
        self.handle = lines[0] if lines[2:3] == [f"root={self.root}"] else ""
        path = socket_path(env)
        self.daemon = f"unix:{path}" if path and Path(path).is_socket() else None
        self.hub = env.get("SOT07_HUB") or f"unix:{path or ''}"

    def derived_names(self):
        raw = self.env.get("SOT_COMM_TEST_HOST") or self.folder.host
        host = raw if part(raw, 12) == raw else f"{part(raw, 12)}-{digest(raw)}"
        base = part(self.root.name, 20)
        qualifiers = ("", f"{part(self.root.parent.name, 20)}-", f"{digest(str(self.root))}-")
        return [f"{base}-{qualifier}{host}" for qualifier in qualifiers]

    def is_held(self, handle):
        """Tell whether a row holds a handle. The daemon decides for its own box; without one, the registry does."""
        entry, is_free = self.folder.entry(handle), False
        if self.daemon:
            try:
                is_free = call(self.env, self.daemon, "agent.join", {"handle": handle, "workspace_id": ""}, 10)["ok"]
            except Refusal as refusal:
                if refusal.code == "held_by_row":
                    return True
        return bool(entry.get("workspace_id")) and not (is_free and entry.get("host") in ("", self.folder.host))

    def is_of_another_row(self, handle):
        return self.folder.entry(handle).get("workspace_id", "") not in ("", self.row)

    def touch(self):
        with self.folder.editing() as agents:
            if self.handle in agents:
                agents[self.handle]["last_seen"] = stamp()

    def join(self, _option="--name", name=""):
        own = [self.handle] if self.handle and not self.is_of_another_row(self.handle) else []
        free = [each for each in ([name] if name else own + self.derived_names()) if self.row or not self.is_held(each)]
        with self.folder.editing() as agents:
            root = str(self.root)
            free = [
                each for each in free if each in (name, *own) or agents.get(each, {"root": root}).get("root") == root
            ]
            if not free:
                raise Refusal("", "a row or another project holds that handle")
            handle, now = free[0], stamp()
            agents[handle] = {"host": self.folder.host, "workspace_id": self.row, "repo": self.root.name, "root": root}
            agents[handle] |= {"expertise": [], "status": "idle", "joined": now, "last_seen": now}
            replace(self.self_file, f"{handle}\nrepo={self.root.name}\nroot={root}\n")
        with self.folder.inbox(handle, fcntl.LOCK_SH):
            pass
        if self.row and self.daemon:
            call(self.env, self.daemon, "agent.join", {"handle": handle, "workspace_id": self.row}, 10)
        return f"Joined sot-comm as @{handle}  ({self.root.name} on {self.folder.host})."

    def send(self, target, *words):
        if not self.folder.entry(self.handle) or self.is_of_another_row(self.handle):
            raise Refusal("", "this session has no handle")
        text, to = " ".join(words), target.removeprefix("@")
        if "--file" in words or words == ("-",):
            if words != ("-",) and (len(words) != 2 or words[0] != "--file"):
                raise Refusal("", "give either a text or one file")
            try:
                text = sys.stdin.read() if words[-1] == "-" else (self.root / words[1]).read_text()
            except OSError as error:
                raise Refusal("", str(error)) from None
        if not text:
            raise Refusal("", "the message is empty")
        request = {"broadcast": False, "forwarded": False, "from": self.handle, "text": text, "to": to}
        self.touch()
        if not (entry := self.folder.entry(to)).get("host"):
            call(self.env, self.hub, "comm.file", request, ANSWER_S)
            return f"filed -> @{to}"
        require_live(to, entry)
        if self.folder.appends_here():
            self.folder.file(request, self.root.name)
        else:
            call(self.env, self.daemon or self.hub, "comm.file", request, ANSWER_S)
        return f"  filed -> @{to}"

    def poll(self):
        if not self.handle or self.is_of_another_row(self.handle):
            raise Refusal("", "this session has no handle, or another row holds it")
        lines = self.folder.take_unread(self.handle)
        self.touch()
        shown = (
            "[{}] [{}:{}] {}".format(*(line.get(key, "") for key in ("ts", "from", "repo", "msg"))) for line in lines
        )
        return "\n".join(shown) or "No new messages."

    def leave(self, _option="--name", name=""):
        handle = name or self.handle
        if self.is_of_another_row(handle) and (not name or self.is_held(handle)):
            raise Refusal("", f"a row holds @{handle}")
        with self.folder.editing() as agents:
            agents.pop(handle, None)
        if handle and handle == self.handle:
            os.unlink(self.self_file)
        return f"Removed @{handle}."
