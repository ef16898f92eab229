"""Commands that wait while sotbus is reinstalled end as they would have without that.

A command imports some modules only after its wait, and which ones depends on how the wait ends. So each ending is a
test. Each release is upgraded to the working tree, and the working tree to a stand-in for the next release.
"""

import os
import signal
import termios
import uuid
from types import SimpleNamespace

import psutil
import pytest
from compat.machine import Machine, Session
from compat.releases import FIRST
from compat.upgrades import VERSIONS, since
from support.world import until

LONG = "long " * 8000

SBATCH = """\
#!/bin/sh
read _ <gate
echo "Submitted batch job $$"
"""

COMMANDS = {
    "watch": (FIRST, "terminal", "watch"),
    "watch-closed": (FIRST, "terminal", "watch >gate"),
    "send-handle": ("ebf5243", "terminal", "send @peer-vm - <gate"),
    "send-address": ("ebf5243", "terminal", "send peer-vm - <gate"),
    "send-expect": ("ebf5243", "claude", "send --expect 1h peer-vm - <gate"),
    "send-script": ("ebf5243", "terminal", "send --from ci @peer-vm - <gate"),
    "ask": ("3c96f41", "terminal", "ask peer-vm ask"),
    "ask-json": ("3c96f41", "terminal", "ask --json peer-vm ask-json"),
    "ask-agent": ("3c96f41", "claude", "ask peer-vm ask-agent"),
    "ask-long": ("3c96f41", "claude", "ask peer-vm ask-long"),
    "ask-late": ("3c96f41", "terminal", "ask --wait 8s peer-vm ask-late"),
    "message": ("3c96f41", "terminal", "message --wait acked $(cat id)"),
    "poll": ("3c96f41", "terminal", "poll --wait 600"),
    "poll-agent": ("3c96f41", "claude", "poll --wait 600"),
    "poll-long": ("3c96f41", "claude", "poll --wait 600"),
    "poll-ack": ("ebf5243", "terminal", "poll --ack --wait 600"),
    "poll-late": ("3c96f41", "terminal", "poll --wait 8"),
    "poll-narrow-late": ("3c96f41", "terminal", "poll --wait 8 2>narrow"),
    "poll-left": ("3c96f41", "terminal", "poll --wait 600"),
    "sbatch": ("ebf5243", "terminal", "run -- sbatch job.sh"),
}
"""The release since which each command survives an upgrade, the program that runs it, and its arguments.

``gate`` is a FIFO, and ``narrow`` is a terminal on which an error must be wrapped.
"""


class Waiter(Session):
    """A session with one command in the background."""

    def __init__(self, machine, name, program, arguments):
        super().__init__(machine, name, program, str(uuid.uuid4()) if program == "claude" else "")
        self.handle = f"{name}-vm"
        self("join")
        os.mkfifo(self.folder / "gate")
        self.gate = machine.enter_context(open(self.folder / "gate", "r+b", buffering=0))  # noqa: SIM115
        if "2>narrow" in arguments:
            screen, terminal = os.openpty()
            machine.callback(os.close, screen)
            machine.callback(os.close, terminal)
            termios.tcsetwinsize(terminal, (24, 20))
            (self.folder / "narrow").symlink_to(os.ttyname(terminal))
        if "$(cat id)" in arguments:
            (self.folder / "id").write_text(self.json("send", "peer-vm", name)[0]["id"])
        self.background(f">printed 2>&1 sotbus {arguments}; echo $? >status")
        self.command = until(self._find_command)
        until(self._is_waiting)

    def _find_command(self):
        shells = psutil.Process(self.process.pid).children()
        return next((child for shell in shells for child in shell.children() if child.name() == "sotbus"), None)

    def _is_waiting(self):
        assert not (self.folder / "status").exists(), self.printed()
        return self.command.cpu_percent(0.3) == 0 and self.command.status() == psutil.STATUS_SLEEPING

    def printed(self):
        return (self.folder / "printed").read_text()

    def check_end(self, status, text=""):
        path = self.folder / "status"
        found = int(until(lambda: path.exists() and path.read_text()))
        printed = self.printed()
        assert (found, text in printed, "Traceback" in printed) == (status, True, False), printed[-1500:]


@pytest.fixture(scope="module", params=VERSIONS)
def upgraded(request, upgrade_from, tmp_path_factory):
    """A machine with the new files and a new node, on which all the commands still wait."""
    old, new = upgrade_from(request.param)
    with Machine(tmp_path_factory.mktemp("waiting"), old) as machine:
        age = VERSIONS.index(request.param)
        if age >= VERSIONS.index("ebf5243"):
            machine.config.write_text('plugins = ["filesystem", "slurm"]\n')
            machine.add_program("sbatch", SBATCH)
            machine.add_program("squeue", "#!/bin/sh\necho Unable to contact slurm controller >&2\nexit 1\n")
        machine.serve()
        peer = Session(machine, "peer")
        peer("join")
        waiters = {}
        for name, (first, program, arguments) in COMMANDS.items():
            if age >= VERSIONS.index(first):
                waiters[name] = Waiter(machine, name, program, arguments)
                if name.endswith("-late"):  # so that its time cannot run out before the upgrade
                    waiters[name].command.suspend()
        ids = {message["msg"]: message["sotbus"]["id"] for message in peer.json("poll")}
        machine.upgrade("new node", new)
        yield SimpleNamespace(peer=peer, waiters=waiters, ids=ids)


@since("3c96f41")
@pytest.mark.parametrize("name", ["ask", "ask-json", "ask-agent", "ask-long"])
def test_ask_prints_its_reply_and_marks_it_as_read(upgraded, name):
    upgraded.peer("reply", upgraded.ids[name], f"8080 {LONG}" if name == "ask-long" else "8080")
    upgraded.waiters[name].check_end(0, "8080")
    if name != "ask-long":  # an agent is shown only its first part
        assert upgraded.waiters[name].json("poll") == []


@since("3c96f41")
@pytest.mark.parametrize("name", ["poll", "poll-agent", "poll-long", pytest.param("poll-ack", marks=since("ebf5243"))])
def test_poll_prints_its_mail_and_marks_it_as_read(upgraded, name):
    waiter = upgraded.waiters[name]
    [sent] = upgraded.peer.json("send", waiter.handle, f"at last {LONG}" if name == "poll-long" else "at last")
    waiter.check_end(0, "at last")
    assert waiter.json("poll") == []
    if name == "poll-ack":
        assert upgraded.peer.json("message", sent["id"])[0]["state"] == "acked"


@since("3c96f41")
def test_poll_reports_an_error(upgraded):
    waiter = upgraded.waiters["poll-left"]
    waiter("join", "--name", "other")
    with (waiter.machine.base / f"comm/inbox/{waiter.handle}.jsonl").open("a") as inbox:
        inbox.write("\n")
    waiter.check_end(1, "@other")


@since("3c96f41")
@pytest.mark.parametrize("name", ["ask-late", "poll-late", "poll-narrow-late"])
def test_a_wait_times_out(upgraded, name):
    upgraded.waiters[name].command.resume()
    upgraded.waiters[name].check_end(75)


@since("3c96f41")
def test_message_sees_the_acknowledgement(upgraded):
    upgraded.peer("ack", upgraded.ids["message"])
    upgraded.waiters["message"].check_end(0, "acked")


def test_watch_prints_mail_until_it_is_interrupted(upgraded):
    waiter = upgraded.waiters["watch"]
    upgraded.peer("send", f"@{waiter.handle}", "at last")
    until(lambda: "at last" in waiter.printed() or not waiter.command.is_running())
    waiter.command.send_signal(signal.SIGINT)
    waiter.check_end(130, "at last")


def test_watch_ends_when_its_reader_does(upgraded):
    upgraded.waiters["watch-closed"].gate.close()
    upgraded.waiters["watch-closed"].check_end(1)


@since("ebf5243")
@pytest.mark.parametrize("name", ["send-handle", "send-address", "send-expect", "send-script"])
def test_send_gets_its_text_from_a_slow_pipe(upgraded, name):
    waiter = upgraded.waiters[name]
    waiter.gate.write(b"the build has ended")
    waiter.gate.close()
    waiter.check_end(0)
    assert [message["msg"] for message in upgraded.peer.json("poll")] == ["the build has ended"]


@since("ebf5243")
def test_run_tracks_a_submission_that_waited(upgraded):
    upgraded.waiters["sbatch"].gate.write(b"\n")
    upgraded.waiters["sbatch"].check_end(0, "tracking job")
