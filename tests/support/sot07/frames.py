"""Frames, read as strictly as serde reads them, and the connections that carry them."""

import contextlib
import json
import os
import socket
import stat
import subprocess
import threading
import time

MAX_FRAME = 1 << 20
U32, U64 = range(1 << 32), range(1 << 64)
FRAME = {"v": U32, "id": U64, "kind": str, "op": str, "payload": object}
SSH = ["ssh", "-T", "-o", "BatchMode=yes", "-o", "ServerAliveInterval=15", "-o", "ServerAliveCountMax=3"]
REMOTE = 'export PATH="$HOME/.local/share/sot/bin:$HOME/.cargo/bin:$HOME/.local/bin:$PATH"; sotd stdio-bridge'


class Refusal(Exception):
    """An answer of ``{error, code}``."""

    def __init__(self, code, error, **more):
        super().__init__(error)
        self.code, self.payload = code, {"error": error, "code": code, **more}


def check(value, required, defaulted=(), nullable=()):
    """Raise ValueError unless ``value`` is an object with fields of these types. Other fields are ignored."""
    if not isinstance(value, dict):
        raise ValueError("not an object")
    for name, kind in {**required, **dict(defaulted), **dict(nullable)}.items():
        if name not in value:
            if name in required:
                raise ValueError(f"missing field `{name}`")
        elif value[name] is not None or name not in nullable:
            found = value[name]
            if not (type(found) is int and found in kind if isinstance(kind, range) else isinstance(found, kind)):
                raise ValueError(f"invalid type for `{name}`")
    return value


def parse(line):
    """Read JSON. Unlike Python, serde refuses NaN and half of a surrogate pair."""
    value = json.loads(line.decode())
    json.dumps(value, ensure_ascii=False, allow_nan=False).encode()
    return value


def compact(value):
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()


def protocol(env):
    return int(env.get("SOT07_PROTOCOL", 4))


def version(env):
    return "0.7.0" if protocol(env) > 3 else "0.6.6"


def host_name(env):
    return env.get("SOT_SELF_HOST") or socket.gethostname().split(".")[0].lower()


def socket_path(env):
    """The daemon's socket, or None where it would be outside the test's folders."""
    runtime = env.get("XDG_RUNTIME_DIR")
    if env.get("SOT_SOCKET") or not runtime or not is_private(runtime):
        return env.get("SOT_SOCKET") or None
    return f"{runtime}/sot/sessions/sot.sock"


def is_private(folder):
    found = os.lstat(folder)
    return stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid() and not found.st_mode & 0o077


def hello(env, client, role, name):
    return {
        "app_version": version(env),
        "client_id": f"{client}-{os.getpid()}",
        "host": host_name(env),
        "last_seen_revision": 0,
        "name": name,
        "os_user": f"uid:{os.geteuid()}",
        "protocol": protocol(env),
        "role": role,
        "session_id": None,
    }


class Connection:
    """Frames on a socket. ``child`` is the ssh at its other end, if there is one."""

    def __init__(self, env, sock, child=None):
        self.v, self.sock, self.child = protocol(env), sock, child
        self.buffer, self.writing = b"", threading.Lock()

    def write(self, kind, number, op, payload, **rev):
        line = compact({"v": self.v, "id": number, "kind": kind, "op": op, **rev, "payload": payload})
        if len(line) > MAX_FRAME:
            raise OSError("the frame is too long")
        with self.writing:
            self.sock.sendall(line + b"\n")

    def read(self, within_s=None):
        """Return the next frame. Raise OSError at the end, after ``within_s``, or for a line that is no frame."""
        self.sock.settimeout(within_s)
        while b"\n" not in self.buffer and len(self.buffer) <= MAX_FRAME:
            if not (more := self.sock.recv(1 << 16)):
                raise OSError("end of file")
            self.buffer += more
        line, _, self.buffer = self.buffer.partition(b"\n")
        try:
            frame = check(parse(line), FRAME, nullable={"rev": U64})
            if frame["kind"] not in ("req", "res", "evt") or len(line) > MAX_FRAME:
                raise ValueError("unknown kind, or too long")
        except ValueError as error:
            raise OSError(f"not a frame ({error}): {line[:200]!r}") from None
        return frame

    def cut(self):
        """End the connection from any thread."""
        with contextlib.suppress(OSError):
            self.sock.shutdown(socket.SHUT_RDWR)
        if self.child:
            self.child.kill()

    def __enter__(self):
        return self

    def __exit__(self, _kind, error, _traceback):
        self.cut()
        self.sock.close()
        if self.child:
            self.child.wait()
            os.set_blocking(self.child.stderr.fileno(), False)
            with self.child.stderr:
                said = (self.child.stderr.read() or b"").decode(errors="replace").strip().splitlines()
            if said and isinstance(error, OSError):
                raise OSError(f"{error}: {said[-1]}")


def dial(env, endpoint):
    kind, _, place = endpoint.partition(":")
    if kind == "ssh":
        near, far = socket.socketpair()
        with far:
            command = [*SSH, "-o", "ConnectTimeout=10", place, REMOTE]
            return Connection(env, near, subprocess.Popen(command, stdin=far, stdout=far, stderr=-1, env=env))
    if not place or not is_private(os.path.dirname(place)):
        raise OSError("the socket is not in a private folder")
    with socket.socket(socket.AF_UNIX) as sock:
        sock.connect(place)
        return Connection(env, sock.dup())


def call(env, endpoint, op, payload, within_s):
    """Say hello, wait for its answer, and make one request. Return the response's payload, or raise Refusal."""
    deadline = time.monotonic() + within_s
    try:
        with dial(env, endpoint) as connection:
            connection.write("req", 0, "hello", hello(env, "sotd-topology-cli", "cli", host_name(env)))
            if "error" in (answer := connection.read(within_s)["payload"]):
                raise Refusal("file_failed", f"hello refused: {answer['error']}")
            connection.write("req", 1, op, payload)
            for _ in range(8):
                frame = connection.read(max(deadline - time.monotonic(), 0.001))
                if (frame["kind"], frame["id"]) == ("res", 1):
                    break
            else:
                raise OSError("eight frames, and no response")
    except OSError as error:
        raise Refusal("file_failed", f"the daemon did not answer at {endpoint}: {error}") from None
    answer = frame["payload"]
    if answer.get("ok") is not True:
        raise Refusal(answer.get("code", "file_failed"), answer.get("error", f"neither ok nor refused: {answer}"))
    return answer
