"""Starts Python programs by fork(2) from a process that has imported sotbus, which saves most of their CPU time.

:class:`Popen` and :func:`run` replace those of :mod:`subprocess`. The new process has the given arguments, environment
(both also in ``/proc``), working directory and standard streams, and the caller's umask. Its parent is the server,
unless the caller was itself forked. Other programs, and options that a fork cannot honour, get an ordinary start.

Use :mod:`subprocess` to test imports, start-up or interpreter shutdown. ``TEST_COLD=1`` turns forking off, for one
command or for a whole run.
"""

import atexit
import functools
import gc
import importlib
import json
import os
import pkgutil
import runpy
import select
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import types
from contextlib import suppress

from support import patience
from support.paths import ROOT, TESTS

PADDING = 32 * 1024
"""Bytes reserved in the server's command line and environment, which each child overwrites with its own."""

READ_AT_START = ("PYTHON", "LANG", "LC_", "LD_")
"""Prefixes of the variables that take effect only when an interpreter starts."""

OPTIONS = {"stdin", "stdout", "stderr", "cwd", "env", "text", "encoding", "errors", "bufsize", "start_new_session"}

NOT_PRELOADED = {"__main__", "entry", "linux", "macos", "testing", "mcp"}
"""Modules that act when they are imported, or that are large and rarely needed."""

_environ = dict(os.environ)
_path = set(sys.path)
_preloaded = False


class Popen(subprocess.Popen):
    _status = None

    def __init__(self, args, **options):
        env = os.environ if options.get("env") is None else options["env"]
        umask = os.umask(0o022)
        os.umask(umask)
        self._request = {
            "argv": [os.fsdecode(word) for word in args],
            "env": {name: os.fsdecode(value) for name, value in env.items()},
            "cwd": os.path.abspath(options.get("cwd") or "."),
            "umask": umask,
            "setsid": options.get("start_new_session", False),
        }
        self._forks = options.keys() <= OPTIONS and _can_fork(self._request["argv"], self._request["env"])
        super().__init__(args, **options)

    def _execute_child(self, *arguments):
        if not self._forks:
            super()._execute_child(*arguments)
            return
        stdin, _, _, stdout, _, stderr = pipes = arguments[10:16]
        streams = [number if fd == -1 else fd for number, fd in enumerate((stdin, stdout, stderr))]
        if _preloaded:
            self.pid = _fork(self._request, streams)
        else:
            self.pid, self._status = _server().start(self._request, streams)
        self._close_pipe_fds(*pipes)

    def poll(self):
        with suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def wait(self, timeout=None):
        if self._status is None or self.returncode is not None:
            return super().wait(timeout)
        readable = select.poll()
        readable.register(self._status, select.POLLIN)
        if not readable.poll(None if timeout is None else max(timeout, 0) * 1000):
            raise subprocess.TimeoutExpired(self.args, timeout)
        with self._waitpid_lock:
            if self.returncode is None:
                self.returncode = int(os.read(self._status, 16))
                os.close(self._status)
        return self.returncode


def run(args, *, input=None, capture_output=False, timeout=None, check=False, **options):
    if input is not None:
        options["stdin"] = subprocess.PIPE
    if capture_output:
        options["stdout"] = options["stderr"] = subprocess.PIPE
    with Popen(args, **options) as process:
        try:
            out, errors = process.communicate(input, timeout)
        finally:
            process.kill()
    done = subprocess.CompletedProcess(args, process.returncode, out, errors)
    if check:
        done.check_returncode()
    return done


def _can_fork(argv, env):
    if "TEST_COLD" in env or "TEST_COLD" in os.environ or sys.platform != "linux":
        return False
    is_python = argv[0] == sys.executable or (os.path.islink(argv[0]) and os.readlink(argv[0]) == sys.executable)
    changed = {name for name in env if name.startswith(READ_AT_START) and env[name] != _environ.get(name)}
    if _path.issuperset(_python_path(env)):
        changed.discard("PYTHONPATH")
    fits = all(len(block) < PADDING for block in _proc_blocks(argv, env))
    return is_python and (argv[1] in ("-c", "-m") or not argv[1].startswith("-")) and not changed and fits


def _python_path(env):
    return [folder for folder in env.get("PYTHONPATH", "").split(os.pathsep) if folder]


def _proc_blocks(argv, env):
    return os.fsencode("\0".join(argv)), os.fsencode("\0".join(map("=".join, env.items())))


class _Server:
    """This process's fork server, which exits with it."""

    def __init__(self):
        self._control, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._lock = threading.Lock()
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-c", "from support.fork_server import serve; serve()", " " * PADDING],
                env=_environ | {"PADDING": " " * PADDING},
                cwd=TESTS,
                stdin=theirs,
                stdout=subprocess.DEVNULL,
            )
        atexit.register(self._process.wait)
        atexit.register(self._control.close)

    def start(self, request, streams):
        """Return the new pid, and a pipe that will receive its exit status."""
        status, report = os.pipe()
        try:
            with self._lock:
                socket.send_fds(self._control, [json.dumps(request).encode()], [*streams, report])
                return int(self._control.recv(16)), status
        finally:
            os.close(report)


_server = functools.cache(_Server)


def serve():
    """Fork for each request on standard input, and report each child's exit status."""
    _preload()
    control = socket.socket(fileno=0)
    reports = {}

    def reap():
        with suppress(ChildProcessError):
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                with suppress(BrokenPipeError), open(reports.pop(ended[0]), "wb", 0) as report:
                    report.write(b"%d" % os.waitstatus_to_exitcode(ended[1]))

    signalled, wakeup = os.pipe2(os.O_NONBLOCK)
    signal.set_wakeup_fd(wakeup)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    while True:
        if signalled in select.select([control, signalled], [], [])[0]:
            os.read(signalled, 4096)
            reap()
            continue
        data, fds, _, _ = socket.recv_fds(control, 12 * PADDING, 4)
        if not data:
            os._exit(0)
        pid = _fork(json.loads(data), fds[:3])
        reports[pid] = fds.pop()
        for fd in fds:
            os.close(fd)
        control.send(b"%d" % pid)


def _preload():
    global _preloaded

    def load(name):
        with suppress(ImportError):  # an extra is not installed
            for child in pkgutil.iter_modules(getattr(importlib.import_module(name), "__path__", [])):
                if child.name not in NOT_PRELOADED:
                    load(f"{name}.{child.name}")

    gc.disable()
    for package in (ROOT / "sotbus", *ROOT.glob("plugins/*/sotbus_*")):
        load(package.name)
    for name in ("difflib", "importlib.metadata", "tomli", "tomlkit", "zmq", "encodings.idna", "support.raw_client"):
        importlib.import_module(name)
    importlib.import_module("sotbus.plugin.index").read_index((), "", "")  # as a warm cache would
    gc.freeze()
    gc.enable()
    _preloaded = True


def _fork(request, streams):
    """Return the child's pid once ``/proc`` shows it as the requested program."""
    ready, closed_by_child = os.pipe()
    if pid := os.fork():
        os.close(closed_by_child)
        os.read(ready, 1)
        os.close(ready)
        return pid
    status = 1
    try:
        _become(streams, **request)
        status = _interpret(request["argv"][1:])
    except BaseException:
        sys.excepthook(*sys.exc_info())
    finally:
        os._exit(status)


def _become(streams, argv, env, cwd, umask, setsid):
    """Do what exec and the interpreter's start-up would."""
    gc.freeze()  # a collected file of the parent would close a descriptor that has been reused
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    for number, fd in enumerate(streams):
        os.dup2(fd, number)
    if setsid:
        os.setsid()
    os.chdir(cwd)
    os.umask(umask)
    os.environ.clear()
    with open("/proc/self/stat", "rb") as stat, open("/proc/self/mem", "r+b", 0) as memory:
        bounds = list(map(int, stat.read().rpartition(b")")[2].split()[45:49]))  # proc_pid_stat(5), fields 48 to 51
        for block, start, end in zip(_proc_blocks(argv, env), bounds[::2], bounds[1::2], strict=True):
            os.pwrite(memory.fileno(), block.ljust(end - start, b"\0"), start)
    os.closerange(3, max(map(int, os.listdir("/proc/self/fd"))) + 1)
    os.environ.update(env)
    if patience.VARIABLE in env:
        patience.begin()
    time.tzset()
    tempfile.tempdir = None
    sys.orig_argv = argv
    sys.path += [folder for folder in _python_path(env) if folder not in sys.path]
    _path.update(sys.path)
    for fd, name in enumerate(("stdin", "stdout", "stderr")):
        old = getattr(sys, name)
        new = os.fdopen(fd, "w" if fd else "r", 1 if fd == 2 else -1, old.encoding, old.errors, "\n", closefd=False)
        setattr(sys, name, new)
        setattr(sys, f"__{name}__", new)


def _interpret(words):
    """Do what ``python WORDS`` does, except for tearing down the modules. Return the exit status."""
    main = sys.modules["__main__"] = types.ModuleType("__main__")
    status = None
    try:
        match words:
            case ["-c", code, *rest]:
                sys.argv, sys.path[0] = ["-c", *rest], ""
                exec(code, vars(main))
            case ["-m", module, *rest]:
                sys.argv, sys.path[0] = ["-m", *rest], os.getcwd()
                runpy.run_module(module, run_name="__main__", alter_sys=True)
            case [script, *_]:
                sys.argv, sys.path[0], main.__file__ = words, os.path.dirname(script), script
                with open(script, "rb") as file:
                    code = compile(file.read(), script, "exec")
                exec(code, vars(main))
    except SystemExit as end:
        status = end.code
    if not isinstance(status, int | None):
        print(status, file=sys.stderr)
        status = 1
    threading._shutdown()
    atexit._run_exitfuncs()
    for stream in (sys.stdout, sys.stderr):
        if stream and not stream.closed:
            stream.flush()
    return status or 0
