"""Awaited replies between a laptop and a cluster, with real processes, a real sshd and real time."""

import json
import os
import signal
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest
from support.agent_world import Claude, conversation, kill
from support.agents import Agent
from support.setup_home import setup_home
from support.sshd import Sshd
from support.tools import require_tool
from support.world import until

pytestmark = pytest.mark.slow

DEADLINE_S, NETWORK_S = 8, 3
"""Seconds until a reply is overdue, and from the wake until the network is back."""

ASLEEP_S = 9
"""Seconds of sleep. A node takes a stop of up to seven for a busy machine."""

SSH = """\
#!/bin/sh
[ -e "$HOME/offline" ] || exec {ssh} "$@"
echo 'ssh: connect to host cluster port 22: Network is unreachable' >&2
exit 255
"""


class PlainAgent(Agent):
    """An agent that runs the unpatched command, as the nodes do."""

    def _ask(self, asked):
        python, _, *words = asked["words"]
        return super()._ask(asked | {"words": [python, "-m", "sotbus", *words]})


class Box:
    """A scratch home with simulated agents. It stands in for their ``Desk`` and ``NodeWorld``."""

    def __init__(self, stack, folder):
        self.stack, self.nodes = stack, self
        self.home = stack.enter_context(setup_home(folder, "home"))
        del self.home.environ["SOT_COMM_SELF_FILE"]
        self.home.environ |= {"SOT_SELF_HOST": folder.name, "PATH": f"{self.home.bin}:{os.defpath}"}
        self.base, self.runtime = self.home.path, Path(self.home.environ["XDG_RUNTIME_DIR"])
        self.home.run("setup", "--yes", "--no-systemd", PATH=str(self.home.bin))

    def environ(self, extra):
        return self.home.environ | extra

    def claude(self, number):
        session = Claude(self, PlainAgent(self, "claude", f"project{number}"), conversation(number))
        self.stack.callback(kill, session.agent)
        session.start()
        return session

    def status(self):
        return json.loads(self.home.run("node", "--json"))

    def is_linked(self):
        return self.status()["links"][0]["up"]

    @contextmanager
    def asleep(self):
        """Freeze all processes and drop the connection. The network returns some seconds after they wake."""
        offline, frozen = self.home.write("offline", ""), self.home.processes()
        send_signal(frozen, signal.SIGSTOP)
        try:
            send_signal(
                [pid for pid in frozen if os.path.realpath(f"/proc/{pid}/exe").endswith("/ssh")], signal.SIGKILL
            )
            yield
        finally:
            send_signal(frozen, signal.SIGCONT)
            time.sleep(NETWORK_S)
            offline.unlink()


def send_signal(pids, number):
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


@pytest.fixture(scope="module")
def boxes(tmp_path_factory):
    require_tool("sshd", "openssh-server")
    require_tool("ssh", "openssh-client")
    base = tmp_path_factory.mktemp("roaming")
    with ExitStack() as stack:
        laptop, cluster = (Box(stack, base / name) for name in ("laptop", "cluster"))
        sshd = stack.enter_context(Sshd(base / "sshd", cluster.home.environ))
        laptop.home.write("bin/ssh", SSH.format(ssh=sshd.bin / "ssh")).chmod(0o755)
        laptop.home.run("link", "cluster", "--via", "ssh", "--roaming", "--yes")
        yield laptop, cluster


def call(session, verb, *words):
    status, out, errors = session.run(verb, "--json", *words)
    assert status == 0, errors
    return json.loads(out)


def ask(boxes, number, deadline):
    """Have a new agent of the laptop ask one of the cluster. Return both, and the question's ID."""
    laptop, cluster = boxes
    asker, answerer = laptop.claude(number), cluster.claude(number + 1)
    until(lambda: laptop.is_linked() and cluster.is_linked())
    sent = call(asker, "send", "--expect", deadline, f"{answerer.conversation}@cluster", "which checkpoint?")
    return asker, answerer, sent["id"]


def test_a_reply_after_clear_reaches_the_new_conversation(boxes):
    asker, answerer, question = ask(boxes, 10, "1m")
    asker.clear(conversation(12))
    call(answerer, "reply", question, "step 4200")
    asker.expect_wake()
    assert asker.poll() == ["step 4200"]


def test_a_laptop_that_wakes_after_the_deadline_gets_only_the_held_reply(boxes):
    laptop, cluster = boxes
    asker, answerer, question = ask(boxes, 20, f"{DEADLINE_S}s")
    with laptop.asleep():
        wake_at = time.monotonic() + ASLEEP_S
        until(lambda: not cluster.is_linked())
        assert call(answerer, "reply", question, "step 4200")["outcome"] == "held"
        time.sleep(max(0, wake_at - time.monotonic()))
    asker.expect_wake()
    assert asker.poll() == ["step 4200"]
    until(lambda: not cluster.home.run("held", "--json").strip())
    assert asker.poll() == []
    assert [box.home.run("human", "--json") for box in boxes] == ["", ""]
