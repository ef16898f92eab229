"""``make demo``: sessions ask, wake and reply; a job wakes its session; mail survives crashes; a second node answers.

The commands, the hooks and the nodes are real. Shells stand in for Claude Code, so no agent or account is needed.
Everything happens in a temporary folder.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from sotbus.comm import Box
from sotbus.folder.lock.managers import fresh_read_doubt
from sotbus.machine import system

END = "__demo_end__"

TIMEOUT_S = 120
"""The demo fails instead of hanging if a step never finishes."""

ID_VARIABLES = {"claude": "CLAUDE_CODE_SESSION_ID", "codex": "CODEX_SESSION_ID", "pi": "SOTBUS_PI_SESSION"}

HOLD = """\
import os, sys, time
from sotbus.comm import Box
from sotbus.comm import Folder
from sotbus.folder.registry.lock import RegistryLock
with RegistryLock(Folder.of(os.environ), Box.here(os.environ)).hold(5):
    print("held", flush=True)
    time.sleep(600)
"""


class Shell(ExitStack):
    """A shell whose process is named after an agent's program, so that sotbus treats it as a session of that agent."""

    def __init__(self, name: str, base: Path, harness: str = "claude") -> None:
        super().__init__()
        self.name = name
        (base / name).mkdir()
        conversation = str(uuid.uuid4())
        self._hook_input = json.dumps({"session_id": conversation})
        self._process = subprocess.Popen(
            [harness],
            executable="/bin/sh",
            cwd=base / name,
            env=environment(base) | {ID_VARIABLES[harness]: conversation},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )
        self.enter_context(self._process)
        self.callback(os.killpg, self._process.pid, signal.SIGKILL)

    def begin(self, command: str) -> None:
        """Show a command and start it. A hook gets its event as input, and any other command gets none."""
        print(f"  {self.name} $ {command}", flush=True)
        if command.startswith("sotbus hook "):
            command = f"echo '{self._hook_input}' | {command}"
        print(f"{{ {command}; }} </dev/null; echo {END}$?", file=self._process.stdin, flush=True)

    def finish(self, status: int = 0) -> str:
        """Wait for the command, then show and return its output. An unexpected exit status ends the demo."""
        output = ""
        for line in self._process.stdout:
            if line == f"{END}{status}\n":
                return output
            if line.startswith(END):
                break
            output += line
            print(f"  {self.name} | {line}", end="", flush=True)
        sys.exit(f"the last command of {self.name} failed")

    def run(self, command: str) -> str:
        self.begin(command)
        return self.finish()


@contextmanager
def node(base: Path) -> Iterator[None]:
    """Run ``sotbus serve``, and wait until it reports that it is ready."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify, (base / "node.log").open("w") as log:
        (base / "notify").unlink(missing_ok=True)
        notify.bind(str(base / "notify"))
        notify.settimeout(30)
        environ = environment(base) | {"NOTIFY_SOCKET": notify.getsockname()}
        with subprocess.Popen(["sotbus", "serve"], env=environ, stdout=log, stderr=log) as process:
            try:
                while b"READY=1" not in notify.recv(4096):
                    pass
                yield
            except TimeoutError:
                sys.exit(f"the node did not start:\n{(base / 'node.log').read_text()}")
            finally:
                process.terminate()


def say(text: str) -> None:
    print(f"\n{text}", flush=True)


def expect(output: str, *words: str) -> None:
    """End the demo unless the output contains each of these texts."""
    for word in words:
        if word not in output:
            sys.exit(f"expected {word!r} in the output")


def environment(base: Path) -> dict[str, str]:
    """An environment that keeps the demo away from the user's own mail, node and agents."""
    kept = {key: value for key, value in os.environ.items() if not key.startswith(("SOT", "XDG_", "TMUX", "CLAUDE"))}
    return kept | {
        "SOT_COMM_HOME": str(base / "comm"),
        "HOME": str(base),
        "XDG_CONFIG_HOME": str(base / "config"),
        "XDG_RUNTIME_DIR": str(base),
        "XDG_STATE_HOME": str(base / "state"),
        "PATH": os.path.dirname(sys.executable) + os.pathsep + os.environ.get("PATH", os.defpath),
        "NO_COLOR": "1",
        "SOT_SELF_HOST": base.name,
    }


def proving_folder() -> str | None:
    """A temporary folder that supports lock recovery and is short enough for socket paths; None for the default."""
    box = Box.here(os.environ)
    for folder in (None, "/dev/shm", "/var/tmp"):
        path = folder or tempfile.gettempdir()
        if len(path) < 45 and os.access(path, os.W_OK) and fresh_read_doubt(path, box) is None:
            return folder
    return None


def ask_wake_reply(api: Shell, web: Shell) -> None:
    say("1. A node is running. Two agent sessions start, and their hooks join the bus. (Shells play the agents.)")
    for session in (api, web):
        session.run("sotbus hook start --harness claude >/dev/null")
    address = re.search(r"api-\S+", web.run("sotbus recipients"))[0]
    say("2. api is idle, with a hook waiting in the background. web asks a question, and the node wakes api.")
    api.begin("sotbus hook wait --harness claude")
    web.begin(f"sotbus ask {address} 'which port does the service listen on?'")
    expect(api.finish(status=2), "you have mail")
    say("3. api reads the question and replies. web's 'ask' returns with the answer.")
    question = re.search(r", id (\w+)", api.run("sotbus poll"))[1]
    expect(api.run(f"sotbus reply {question} '8080; see docs/ports.md'"), "delivered")
    expect(web.finish(), "8080")


def job_wakes(api: Shell) -> None:
    say("4. api starts a job and goes idle. When the job ends, the node wakes api with the result.")
    expect(api.run("sotbus run --name build -- sh -c 'sleep 0.5; echo 42 tests passed'"), "started job")
    api.begin("sotbus hook wait --harness claude")
    expect(api.finish(status=2), "you have mail")
    expect(api.run("sotbus poll"), "succeeded", "| 42 tests passed")


def torn_inbox(api: Shell, web: Shell, base: Path) -> None:
    say("5. The node is stopped, and a crashed writer has left half a line in api's mailbox.")
    print("   sot-comm's form, @handle, needs no node, so this mail still arrives:")
    inbox = next((base / "comm" / "inbox").glob("api-*.jsonl"))
    with inbox.open("ab") as file:
        file.write(b'{"from":"web","to":"ap')
    expect(web.run(f"sotbus send @{inbox.stem} 'are the docs up to date?'"), "note: cut 22 bytes", "filed")
    expect(api.run("sotbus poll"), "are the docs up to date?")


def dead_holder(web: Shell, base: Path, environ: dict[str, str]) -> None:
    say("6. A process takes the registry's lock and is killed with kill -9. Its lock file stays:")
    holder = subprocess.Popen([sys.executable, "-c", HOLD], env=environ, stdout=subprocess.PIPE, text=True)
    try:
        assert holder.stdout is not None
        expect(holder.stdout.readline(), "held")
    finally:
        holder.send_signal(signal.SIGKILL)
        holder.wait()
    web.run(f"cat {base}/comm/.registry.lock")
    doubt = fresh_read_doubt(str(base), Box.here(os.environ))
    if doubt is not None:
        print(f"   Here nothing can prove its holder dead ({doubt}), so sotbus would wait for a person.")
        os.unlink(base / "comm" / ".registry.lock")
        return
    say("   The next command verifies that the holder is dead, then reclaims the lock:")
    expect(web.run("sotbus join --expertise frontend"), "Joined")


def sotbus(base: Path, *words: str) -> str:
    """Run a command of a box without showing it."""
    done = subprocess.run(["sotbus", *words], env=environment(base), capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"sotbus {shlex.join(words)} failed:\n{done.stderr}")
    return done.stdout


def new_box(base: Path) -> Path:
    base.mkdir(mode=0o700)
    system.allow_node(True, home=str(base))
    sotbus(base, "init")  # a container may have no machine ID until init creates one
    return base


def link_on_loopback(dialling: Path, listening: Path, *trust_options: str) -> None:
    """Pair two boxes by hand, because ``sotbus link`` would install a service and listen on every interface."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        address = f"tcp://127.0.0.1:{probe.getsockname()[1]}"
    keys = {}
    for box, more in ((dialling, ""), (listening, f'\n[plugin.zmq]\nlisten = "{address}"\n')):
        config = box / "config" / "sotbus" / f"{box.name}.toml"
        config.write_text(f'plugins = ["filesystem", "nfs", "zmq"]\n{config.read_text()}{more}')
        sotbus(box, "keys", "new")
        keys[box] = json.loads(sotbus(box, "keys", "show", "--json"))
    for box, other, more in ((dialling, listening, ("--address", address)), (listening, dialling, ())):
        entry = (keys[other]["node"], keys[other]["public_key"], "--user", keys[other]["user"])
        sotbus(box, "keys", "trust", *entry, "--allow", "send,reply,list", *more, *trust_options)


def second_node(web: Shell, desk: Path, gpu: Path) -> None:
    say("7. A second box, gpu, runs its own node, linked to this one on loopback. (Real boxes use 'sotbus link gpu'.)")
    link_on_loopback(desk, gpu)
    with node(gpu), node(desk), Shell("train", gpu) as train:
        while json.loads(sotbus(desk, "peers", "--json"))["state"] != "up":
            time.sleep(0.1)
        train.run("sotbus hook start --harness claude >/dev/null")
        expect(web.run("sotbus peers"), ": up")
        handle = re.search(r"(train-[^@\s]+)", web.run("sotbus recipients --node gpu"))[1]
        say("8. web asks the idle session on gpu. The node there wakes it, and its reply crosses the link.")
        train.begin("sotbus hook wait --harness claude")
        web.begin(f"sotbus ask {handle}@gpu 'which checkpoint is the best?'")
        expect(train.finish(status=2), "you have mail")
        question = re.search(r", id (\w+)", train.run("sotbus poll"))[1]
        expect(train.run(f"sotbus reply {question} 'step 4200'"), "delivered")
        expect(web.finish(), "step 4200", ".gpu]")


def main() -> int:
    signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"the demo did not finish within {TIMEOUT_S} s"))
    signal.alarm(TIMEOUT_S)
    with tempfile.TemporaryDirectory(prefix="sotbus-demo-", dir=proving_folder()) as folder:
        base, gpu = (new_box(Path(folder) / host) for host in ("desk", "gpu"))
        with Shell("api", base) as api, Shell("web", base) as web:
            with node(base):
                ask_wake_reply(api, web)
                job_wakes(api)
            torn_inbox(api, web, base)
            dead_holder(web, base, environment(base))
            second_node(web, base, gpu)
    say("Done. To connect your own agents, install sotbus and run 'sotbus setup' (see README.md).")
    return 0


if __name__ == "__main__":
    sys.exit(main())
