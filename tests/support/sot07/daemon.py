"""``sotd``: admission, ``comm.file``, the hub's offers, and the link to a hub."""

import contextlib
import itertools
import os
import queue
import socket
import threading
import time

from .folder import Folder, is_name, not_here, replace
from .frames import U32, U64, Connection, Refusal, call, check, dial, hello, protocol, socket_path, version

HELLO = (
    {"client_id": str},
    {"last_seen_revision": U64, "protocol": U32, "app_version": str, "role": str},
    dict.fromkeys(("session_id", "host", "os_user", "instance", "name"), str),
)
FILE = ({"from": str, "to": str, "text": str}, {"broadcast": bool, "forwarded": bool})
REVISION = 7
OK = {"ok": True}


def answer(handler, payload, invalid):
    try:
        return handler(payload) or OK
    except Refusal as refusal:
        return refusal.payload
    except ValueError as error:
        return {"error": f"invalid payload: {error}", "code": invalid}


class Daemon:
    """A daemon in threads of this process, while it is entered. ``link`` dials that endpoint, also a ``unix:`` one.

    Tests may read and change these:

    - ``received``: the frames that came on its socket and its link.
    - ``rows``: each row's handle, by the row's ID.
    - ``accounts``: the OS accounts that each host has declared. A second one causes ``os_user_conflict``.
    - ``links``: as a hub, its links by host.
    - ``linked``: an event that is set while its own link is up. ``uplink.cut()`` ends that link.
    - ``before_answer``: called with each ``comm.file`` request after it is handled, and before it is answered.
    """

    def __init__(self, env, link=None, log=lambda _line: None):
        self.env, self.log, self.folder, self.path = dict(env), log, Folder(env), socket_path(env)
        self.hub = env.get("SOT07_HUB", "")
        self.link = link or (self.hub if self.hub.startswith("ssh:") else None)
        self.is_hub = not self.hub or self.folder.manager.startswith("local ")
        self.ping_s = float(env.get("SOT07_PING_S", 30))
        self.rows = dict.fromkeys(filter(None, env.get("SOT07_ROWS", "").split(",")), "")
        self.received, self.accounts, self.links, self.uplink = [], {}, {}, None
        self.before_answer = lambda _request: None
        self.linked, self.stopped = threading.Event(), threading.Event()
        self._threads, self._connections, self._owed, self._numbers = [], [], {}, itertools.count(1)

    def __enter__(self):
        assert self.path, "the stand-in needs a private $XDG_RUNTIME_DIR, or $SOT_SOCKET"
        for folder in (os.path.dirname(os.path.dirname(self.path)), os.path.dirname(self.path)):
            os.makedirs(folder, 0o700, exist_ok=True)
        if self.is_hub and not self.folder.record.exists():
            replace(self.folder.record, f"{self.folder.manager}\n{self.folder.machine}\n")
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(self.path)
        self._listener.listen()
        self._start(self._accept)
        if self.link:
            self._start(self._hold_link)
        self.log("listening")
        return self

    def __exit__(self, *_):
        self.stopped.set()
        self._listener.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            while thread.is_alive():
                for connection in self._connections:
                    connection.cut()
                thread.join(0.05)
        self._listener.close()
        os.unlink(self.path)

    def _start(self, job, *arguments):
        def run():
            with contextlib.suppress(OSError):
                job(*arguments)

        thread = threading.Thread(target=run, name="sot07", daemon=True)
        thread.start()
        self._threads.append(thread)

    def _read(self, connection, within_s):
        frame = connection.read(within_s)
        self.received.append(frame)
        return frame

    def _accept(self):
        while True:
            connection = Connection(self.env, self._listener.accept()[0])
            self._connections.append(connection)
            self._start(self._serve, connection)

    def _admit(self, frame):
        try:
            if (frame["kind"], frame["op"]) != ("req", "hello"):
                raise ValueError(f"it is {frame['op']}")
            said = check(frame["payload"], *HELLO)
        except ValueError as error:
            raise Refusal("unauthenticated", f"the first frame must be a valid hello: {error}") from None
        ours, theirs = protocol(self.env), said.get("protocol", 0)
        if theirs != ours:
            sides = {"backend_protocol": ours, "frontend_protocol": theirs, "backend_version": version(self.env)}
            raise Refusal("protocol_mismatch", f"protocol mismatch: {ours} here, {theirs} there", **sides)
        if not said.get("host") or not said.get("os_user"):
            raise Refusal("identity_missing", "the hello lacks host or os_user")
        accounts = self.accounts.setdefault(said["host"], set())
        accounts.add(said["os_user"])
        if len(accounts) > 1:
            raise Refusal("os_user_conflict", f"two OS accounts have used the host name {said['host']}")
        session = {"session_id": "s-1", "revision": REVISION, "snapshot_pending": False, "clients_connected": 1}
        return {**session, "host": self.folder.host, "protocol": ours, "app_version": version(self.env), "proxy": True}

    def _serve(self, connection):
        with connection:
            first = self._read(connection, 10)
            admission = answer(self._admit, first, "")
            if "error" in admission:
                connection.write("res", first["id"], first["op"], admission)
                return
            host = first["payload"]["host"]
            connection.write("res", first["id"], "hello", admission, rev=REVISION)
            # Events about the daemon's rows reach every admitted connection, at any time.
            connection.write("evt", 0, "workspace.changed", {"action": "agent_joined", "workspace_id": "ws-1"})
            if first["payload"].get("role") == "link":
                self.links[host] = connection
            try:
                self._answer_requests(connection)
            finally:
                if self.links.get(host) is connection:
                    del self.links[host]

    def _answer_requests(self, connection):
        handlers = {"ping": lambda _: OK, "comm.file": self._file_or_offer, "agent.join": self._join}
        silence_s = None
        while (frame := self._read(connection, silence_s))["op"] != "hello":
            op = frame["op"]
            if op == "ping":
                silence_s = 3 * self.ping_s
            if frame["kind"] == "res" and frame["id"] in self._owed:
                self._owed.pop(frame["id"]).put(frame["payload"])
            elif frame["kind"] == "req":
                self._respond(connection, frame, handlers.get(op, lambda _, op=op: {"error": f"unknown op: {op}"}))

    def _respond(self, connection, frame, handler, invalid="handler_error"):
        payload = answer(handler, frame["payload"], invalid)
        if frame["op"] == "comm.file":
            self.before_answer(frame["payload"])
        connection.write("res", frame["id"], frame["op"], payload)

    def _join(self, request):
        check(request, {"workspace_id": str, "handle": str})
        row, handle = request["workspace_id"], request["handle"]
        if not is_name(handle):
            raise Refusal("bad_handle", f"not a handle: {handle}")
        if not row and handle in self.rows.values():
            raise Refusal("held_by_row", f"a row holds @{handle}")
        if row and row not in self.rows:
            raise Refusal("unknown_workspace", f"no such row: {row}")
        if row:
            self.rows |= {other: "" for other, held in self.rows.items() if held == handle} | {row: handle}

    def _check(self, request):
        if not is_name(check(request, *FILE)["from"]) and protocol(self.env) > 3:
            raise Refusal("bad_sender", f"the sender is not a handle: {request['from']}")

    def _file(self, request):
        if not is_name(request["to"]):
            raise Refusal("bad_handle", f'not a handle: "{request["to"]}"')
        if self.folder.appends_here():
            self.folder.file(request, "daemon")
        elif self.is_hub or request.get("forwarded"):
            raise Refusal("file_failed", "this daemon is not the folder's lock manager")
        else:
            call(self.env, self.hub, "comm.file", forwarded(request), self.folder.lock_wait_s + 1)

    def _file_or_offer(self, request):
        """File a message, or else offer it to the links. A linked daemon never passes one up to its own hub."""
        self._check(request)
        try:
            return self._file(request)
        except Refusal as refusal:
            if refusal.code != "not_here" or request.get("forwarded") or not self.links:
                raise
        links, answers, refusal = list(self.links.values()), queue.Queue(), None
        for link in links:
            self._owed[number := next(self._numbers)] = answers
            self._start(link.write, "req", number, "comm.file", forwarded(request))
        deadline = time.monotonic() + self.folder.lock_wait_s + 1
        for _ in links:
            try:
                got = answers.get(timeout=max(deadline - time.monotonic(), 0))
            except queue.Empty:
                return refusal or {"error": "a linked box did not answer in time", "code": "file_failed"}
            if got.get("ok") is True:
                return OK
            if got.get("code") != "not_here" and "error" in got:
                refusal = {"error": got["error"], "code": got.get("code", "file_failed")}
        return refusal or not_here(request["to"]).payload

    def _file_offer(self, request):
        self._check(request)
        if self.folder.entry(request["to"]).get("host") != self.folder.host:
            raise not_here(request["to"])
        self._file(forwarded(request))

    def _hold_link(self):
        wait_s = first_s = float(self.env.get("SOT07_REDIAL_S", 1))
        while not self.stopped.is_set():
            began = time.monotonic()
            try:
                with dial(self.env, self.link) as self.uplink:
                    self._connections.append(self.uplink)
                    self._converse(self.uplink)
            except OSError as error:
                self.linked.clear()
                self.log(f"link dropped: {error}")
            if time.monotonic() - began > 60 * first_s:
                wait_s = first_s
            self.stopped.wait(wait_s)
            wait_s = min(2 * wait_s, 30 * first_s)

    def _converse(self, link):
        link.write("req", 1, "hello", hello(self.env, "sotd-hub-link", "link", f"sotd-{self.folder.host}"))
        while ((frame := self._read(link, 3 * self.ping_s))["kind"], frame["id"]) != ("res", 1):
            pass
        if "error" in frame["payload"]:
            raise OSError(f"hello refused: {frame['payload']['error']}")
        self._start(self._ping, link)
        self.linked.set()
        self.log("linked")
        while True:
            frame = self._read(link, 3 * self.ping_s)
            if (frame["kind"], frame["op"]) == ("req", "comm.file"):
                self._start(self._respond, link, frame, self._file_offer, "bad_request")

    def _ping(self, link):
        for number in itertools.count(2):
            if self.stopped.wait(self.ping_s):
                return
            link.write("req", number, "ping", {})


def forwarded(request):
    """The request as a daemon passes it on: without the fields that it does not know."""
    known = {name: request[name] for name in ("from", "text", "to")}
    return {"broadcast": request.get("broadcast", False), "forwarded": True, **known}
