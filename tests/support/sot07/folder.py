"""The comm folder: its registry, inboxes and cursors."""

import contextlib
import fcntl
import json
import os
import re
import threading
import time
from pathlib import Path

from .frames import Refusal, compact, host_name, parse

LIVE_S = 600


def stamp(ago_s=0):
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - ago_s))


def is_name(text):
    return bool(re.fullmatch(r"[A-Za-z0-9._-]{1,64}", text))


def not_here(handle):
    return Refusal("not_here", f"no box knows that handle: {handle}")


def require_live(handle, entry):
    seen = entry.get("last_seen")
    if not (isinstance(seen, str) and re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ", seen) and seen > stamp(LIVE_S)):
        raise Refusal("no_live_session", f"no live session holds @{handle}")


def cksum(line):
    """The cursor's hash of a line: POSIX cksum and the length."""
    data, crc = line.replace(b"\0", b""), 0
    for byte in data + len(data).to_bytes((len(data).bit_length() + 7) // 8, "little"):
        crc ^= byte << 24
        for _ in range(8):
            crc = (crc << 1 ^ (0x04C11DB7 if crc >> 31 else 0)) & 0xFFFFFFFF
    return f"{crc ^ 0xFFFFFFFF}-{len(data)}"


def private(path, flags):
    return os.open(path, flags, 0o600)


def replace(path, text):
    with open(f"{path}.tmp", "w", opener=private) as file:
        file.write(text)
    os.rename(f"{path}.tmp", path)


def retry(attempt, busy, wait_s, refusal):
    deadline = time.monotonic() + wait_s
    while True:
        with contextlib.suppress(busy):
            return attempt()
        if time.monotonic() > deadline:
            raise Refusal("file_failed", refusal)
        time.sleep(0.02)


class Folder:
    def __init__(self, env):
        self.host = host_name(env)
        self.path = Path(env.get("SOT_COMM_HOME") or f"{env['HOME']}/.sot-comm")
        self.machine = env.get("TEST_MACHINE_ID") or Path("/etc/machine-id").read_text().strip()
        self.manager = env.get("SOT07_MANAGER") or f"local {self.machine}"
        self.record = self.path / "inbox-lock-manager"
        self.lock_wait_s = int(env.get("SOT_INBOX_LOCK_WAIT_SECS", 2))
        for name in ("", "inbox", "read", "self"):
            (self.path / name).mkdir(0o700, parents=True, exist_ok=True)

    def appends_here(self):
        return self.record.exists() and self.record.read_text().split("\n")[0] == self.manager

    def registry(self):
        try:
            return parse((self.path / "registry.json").read_bytes())
        except FileNotFoundError:
            return {"protocol_version": 1, "agents": {}}
        except ValueError:
            raise Refusal("file_failed", "the registry could not be read") from None

    def entry(self, handle):
        return self.registry()["agents"].get(handle, {})

    @contextlib.contextmanager
    def editing(self):
        """Yield the entries under the registry lock, and write them back."""
        lock = self.path / ".registry.lock"
        mine = Path(f"{lock}.tmp.{self.host}.-.-.-.{os.getpid()}.{threading.get_ident()}")
        replace(mine, f"{self.host}:-:-:-:{os.getpid()}:-\n")
        try:
            retry(lambda: os.link(mine, lock), FileExistsError, 10, f"registry lock {lock} is held")
        finally:
            mine.unlink()
        try:
            registry = self.registry()
            yield registry["agents"]
            replace(self.path / "registry.json", json.dumps(registry, indent=2, sort_keys=True) + "\n")
        finally:
            lock.unlink()

    @contextlib.contextmanager
    def inbox(self, handle, mode):
        """Yield an inbox under its lock."""
        with open(self.path / "inbox" / f"{handle}.lock", "a+", opener=private) as lock:
            busy = f"the inbox lock for @{handle} was held for {self.lock_wait_s}s — nothing was appended"
            retry(lambda: fcntl.flock(lock, mode | fcntl.LOCK_NB), BlockingIOError, self.lock_wait_s, busy)
            with open(self.path / "inbox" / f"{handle}.jsonl", "a+b", opener=private) as inbox:
                inbox.seek(0)
                yield inbox

    def file(self, request, repo):
        """Append a message for a handle that is listed and live."""
        handle = request["to"]
        if not (entry := self.entry(handle)).get("host"):
            raise not_here(handle)
        require_live(handle, entry)
        to = "" if request.get("broadcast") else handle
        line = {"from": request["from"], "to": to, "repo": repo, "msg": request["text"], "ts": stamp()}
        with self.inbox(handle, fcntl.LOCK_EX) as inbox:
            inbox.truncate(inbox.read().rfind(b"\n") + 1)
            inbox.write(compact(line) + b"\n")

    def take_unread(self, handle):
        """Return the objects after the cursor, and move it."""
        with self.inbox(handle, fcntl.LOCK_SH) as inbox:
            lines = inbox.read().split(b"\n")[:-1]
        cursor = self.path / "read" / f"{handle}.cursor"
        count, _, digest = (cursor.read_text().strip() if cursor.exists() else "0").partition(" ")
        shown = int(count)
        if shown > len(lines):
            shown = len(lines) if digest and shown == len(lines) + 1 else 0
        elif shown and digest and digest != cksum(lines[shown - 1]):
            shown -= 1
        found = []
        for line in lines[shown:]:
            with contextlib.suppress(ValueError):
                found.append(parse(line))
        if lines[shown:]:
            replace(cursor, f"{len(lines)} {cksum(lines[-1])}")
        return [line for line in found if isinstance(line, dict)]
