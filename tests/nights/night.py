"""The player of one schedule. It is the first process of the night's namespaces, so all others end with it."""

import json
import os
import re
import signal
import subprocess
import sys
import uuid
from contextlib import suppress
from itertools import count
from pathlib import Path

from nights import boxes, journal, schedule
from nights.boxes import command_line, descendants, send_signal, shell
from nights.checker import ALL_WELL, Checker
from nights.journal import NIGHT, note
from nights.layouts import LAYOUTS

LOOK_S = 8
"""Seconds between two looks at the inboxes and the phone."""

CALM_S, LONGEST_S = 13 * 60, 90 * 60
"""Seconds for which a night goes on after its last event: at least, for false reports to show, and at most."""

ROUNDS, ROUND_S = 6, 40
"""How often the person looks at ``top`` in the morning, and the seconds between that. Links return within a minute."""

CONFIG = f"""plugins = ["filesystem", "nfs", "claude"]
[wake]
command = "{NIGHT}/bin/phone"
[notify]
text = true
"""


class ImpossibleError(Exception):
    """The event cannot happen now, such as a send by an agent that is dead."""


def need(value):
    if not value:
        raise ImpossibleError
    return value


class Night:
    """Each public method but ``play`` is an event of a schedule."""

    def __init__(self, plan, work):
        self._plan, self._layout, self._places = plan, LAYOUTS[plan.layout], dict(plan.places)
        self._clock, self._boxes = boxes.build(self._layout, work, days_ahead=4)
        self._agents, self._read, self._faults, self._numbers = {}, {}, set(), count(1)
        shell(f"cp -a {work}/{plan.layout}/. {NIGHT}/disks; mkdir -p {NIGHT}/profile/sessions")
        (NIGHT / "journal").touch()

    def play(self):
        for name, box in self._boxes.items():
            shell(f"cd {box.home}; mkdir -p {' '.join(self._places)}; ln -sfn {NIGHT}/profile .claude")
            self.boot(name)
        for name in self._places:
            (NIGHT / f"agents/{name}.error").touch()
            self._start(name, str(uuid.uuid4()), "startup")
        for at, name, arguments in self._plan.events:
            self._pass_until(at)
            with suppress(ImpossibleError):
                self._do(name, *arguments)
        last = int(self._clock.now)
        self._pass_until(last + CALM_S)
        while True:
            note("dawn", "")
            if not Checker(self._layout, journal.read()).undecided or self._clock.now > last + LONGEST_S:
                break
            self._pass_until(int(self._clock.now) + 180)
        note("morning", "")
        self._repair()
        self._empty_list(self._layout.boxes[-1])

    def _repair(self):
        """Do what no command can: bring the boxes back, and attend to the terminals of the agents that still run."""
        for cure in ("free_disk", "connect", "wake", "go_online", "boot"):
            for box in self._boxes:
                with suppress(ImpossibleError):
                    self._do(cure, box)
        for name in self._agents:
            for step in (self.continue_agent, self.continue_watcher, self.heal_model, self.approve, self.type):
                with suppress(ImpossibleError):
                    step(name)

    def _empty_list(self, box):
        """Paste the commands that ``top`` shows, except those that start an agent, until nothing is left."""
        for _ in range(ROUNDS):
            self._pass_until(int(self._clock.now) + ROUND_S)
            _, text = self._run(box, "sotbus top --once")
            note("top", box, text=text)
            if text.startswith(ALL_WELL):
                return
            for command in re.findall(r"(?m)^    (sotbus .*)", text):
                if not re.search(" (spawn|doctor)( |$)", command):  # doctor changes nothing, and fails at a fault
                    status, output = self._run(box, command)
                    note("pasted", box, command=command, status=status, output=output)

    def _do(self, name, who, *details):
        if name in schedule.BOX_FAULTS:
            need(self._boxes[who].is_up and not {(schedule.FAULTS[name], who), ("go_online", who)} & self._faults)
            self._faults |= {(schedule.FAULTS[name], who)} - {(None, who)}
        elif name in (*schedule.BOX_FAULTS.values(), "go_online"):
            need((name, who) in self._faults)
            self._faults.remove((name, who))
            self._faults |= {("go_online", who)} if name == "wake" else set()
        at = self._clock.now
        if hasattr(self, name):
            getattr(self, name)(who, *details)
        else:
            getattr(self._boxes[who], name)(*details)
        note("event", who, name=name, details=details, at=at)

    def _pass_until(self, end):
        while self._clock.now < end:
            self._clock.run_until(min(end, (self._clock.now // LOOK_S + 1) * LOOK_S))
            with suppress(ChildProcessError):
                while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                    assert ended[1] in (0, signal.SIGKILL) or ended[0] not in (a.pid for a in self._agents.values())
            for name, box in self._boxes.items():
                if ("free_disk", name) in self._faults:
                    box.fill_disk()
                for line in self._new_lines(f"{box.etc}/phone"):
                    note("phone", name, text=line)
                state = "var/sotbus-state-0" if self._layout.shares_home else "home/ann/.local/state/sotbus"
                for line in self._new_lines(f"{box.disk}/{state}/mail/service/human.jsonl"):
                    note("inbox", name, text=json.loads(line)["msg"])

    def _new_lines(self, path):
        with suppress(FileNotFoundError), open(path, "rb", 0) as file:
            file.seek(self._read.setdefault(path, 0))
            data = b"".join(file.read().rpartition(b"\n")[:2])
            self._read[path] += len(data)
            return data.decode().splitlines()
        return []

    def _start(self, name, conversation, source):
        self._agents[name] = self._boxes[self._places[name]].start(
            *(NIGHT / "claude", "-S", Path(__file__).with_name("agent.py"), conversation, source),
            environ={"SOT_COMM_NAME": name, "CLAUDE_PROJECT_DIR": f"{boxes.HOME}/{name}"},
            stdin=subprocess.PIPE,
        )

    def _running(self, name):
        need(self._boxes[self._places[name]].is_up and self._agents[name].poll() is None)
        return self._agents[name]

    def _order(self, name, *order):
        os.write(self._running(name).stdin.fileno(), json.dumps(order).encode() + b"\n")

    def _run(self, box, line):
        need(self._boxes[box].is_up)
        return self._boxes[box].run(line)

    def _message(self, action, box, to, answer_s, expect_s=0):
        """Return the journal's fields for a message from a box, and the command that sends it."""
        token = f"m{next(self._numbers)}"
        target = (
            to if to == "human" or self._layout.shares_home or self._places[to] == box else f"{to}@{self._places[to]}"
        )
        options = ["--expect", f"{expect_s}s"] if expect_s else []
        fields = {"token": token, "to": to, "expect_s": expect_s, "action": action}
        return fields, "send", *options, target, f"{token} {answer_s}"

    def _watchers(self, name):
        return need([pid for pid in descendants(self._running(name).pid) if " hook wait " in command_line(pid)])

    def send(self, name, to, answer_s):
        self._order(name, "send", *self._message("send", self._places[name], to, answer_s))

    def expect(self, name, to, answer_s, expect_s):
        self._order(name, "send", *self._message("expect", self._places[name], to, answer_s, expect_s))

    def subagent(self, name, to, answer_s, expect_s, work_s):
        self._order(name, "subagent", work_s, *self._message("subagent", self._places[name], to, answer_s, expect_s))

    def reply(self, name):
        """Answer the last message that the conversation read and left unanswered."""
        unanswered = {}
        for entry in (entry for entry in journal.read() if entry.who == name):
            if entry.kind == "saw" and entry.text.endswith(" never"):
                unanswered[entry.text.split()[-2]] = entry.id
            elif entry.kind == "clear":
                unanswered.clear()
        token, message_id = need(unanswered).popitem()
        need(token not in self._read)
        self._read[token] = True
        self._order(name, "reply", message_id, token, 0)

    def job(self, name, length_s, status, expect_s):
        token = f"j{next(self._numbers)}"
        script = f"sleep {length_s}; {sys.executable} -S {journal.__file__} job_ended {token}; exit {status}"
        options = ["--expect", f"{expect_s}s"] if expect_s else []
        fields = {"token": token, "to": name, "action": "job", "fails": status, "expect_s": expect_s}
        self._order(name, "send", fields, "run", "--name", token, *options, "--", "sh", "-c", script)

    def person(self, to, answer_s):
        box = self._layout.inbox or self._places[to]
        need(self._boxes[box].is_up)
        fields, *words = self._message("person", box, to, answer_s)
        note("sending", "human", box=box, **fields)
        status, output = self._run(box, f"sotbus human --json {' '.join(words)}")
        note("sent", "human", token=fields["token"], status=status, output=output)

    def pause(self, name):
        need(self._running(name) and self._run(self._places[name], f"sotbus pause {name}")[0] == 0)

    def unpause(self, name):
        need(self._running(name) and self._run(self._places[name], f"sotbus resume {name}")[0] == 0)

    def prune(self, box):
        self._run(box, "sotbus prune --all --yes; sotbus prune --ended --older 0 --yes")

    def clear(self, name):
        self._order(name, "clear")

    def exit(self, name):
        self._order(name, "exit")

    def resume(self, name, box=None):
        box = box or self._places[name]
        need(self._boxes[box].is_up and self._agents[name].poll() is not None)
        self._places[name] = box
        starts = [entry for entry in journal.read() if (entry.kind, entry.who) == ("started", name)]
        self._start(name, starts[-1].conversation, "resume")

    def type(self, name):
        self._order(name, "type")

    def fail_model(self, name, error):
        (NIGHT / f"agents/{name}.error").write_text(error)

    def heal_model(self, name):
        error = need((NIGHT / f"agents/{name}.error").read_text())
        self.fail_model(name, "")
        with suppress(ImpossibleError):
            self.type(need(error == "login" and name))

    def dialog(self, name):
        self._order(name, "dialog")

    def approve(self, name):
        self._order(name, "approve")

    def kill_agent(self, name):
        send_signal([self._running(name).pid], signal.SIGKILL)

    def close_window(self, name):
        self._end_by_signal(-self._running(name).pid, signal.SIGHUP)

    def terminate_agent(self, name):
        self._end_by_signal(self._running(name).pid, signal.SIGTERM)

    def _end_by_signal(self, pid, number):
        self._settle()
        send_signal([pid], number)
        send_signal([pid], signal.SIGCONT)
        self._settle()

    def _settle(self):
        """Wait until all processes wait, so that an agent has its signal handlers, or has run them."""
        self._clock.run_until(self._clock.now + 0.01)

    def shut_down(self, box):
        self._settle()
        self._boxes[box].shut_down()

    def suspend_agent(self, name):
        send_signal([self._running(name).pid], signal.SIGSTOP)

    def continue_agent(self, name):
        send_signal([self._running(name).pid], signal.SIGCONT)

    def kill_watcher(self, name):
        send_signal(self._watchers(name), signal.SIGKILL)

    def suspend_watcher(self, name):
        send_signal(self._watchers(name), signal.SIGSTOP)

    def continue_watcher(self, name):
        send_signal(self._watchers(name), signal.SIGCONT)

    def kill_node(self, box):
        status, output = self._run(box, "sotbus node --json")
        send_signal([json.loads(need(status == 0 and output))["pid"]], signal.SIGKILL)

    def boot(self, box):
        self._boxes[box].boot()
        self._run(box, "sotbus node restart")  # as an @reboot line in a crontab does

    def cut(self, box):
        self._boxes[box].cut("link")

    def connect(self, box):
        self._boxes[box].connect("link")


def install(name, work):
    """Set up a layout as its user would, and save its disks for all of its nights."""
    layout = LAYOUTS[name]
    _, made = boxes.build(layout, work, days_ahead=3)
    for box in made.values():
        box.boot()
        inbox = f'[human]\ninbox = "human@{layout.inbox}"\n' * layout.roams
        (box.home / ".config/sotbus").mkdir(parents=True, exist_ok=True)
        (box.home / ".config/sotbus/config.toml").write_text(CONFIG + inbox)
    for box, line in (*layout.steps, *((box, "sotbus node stop") for box in reversed(made))):
        status, output = made[box].run(line)
        assert status == 0, f"{box}: {line}\n{output}"
    shell(f"cp -a {NIGHT}/disks {work}/{name}")


def play(folder, work):
    try:
        Night(schedule.parse(Path(folder, "story").read_text()), work).play()
    finally:
        send_signal([-1], signal.SIGKILL)
        shell(f"rm -f {NIGHT}/disks/*/filler; cp -a {NIGHT}/journal {NIGHT}/disks {folder}")


if __name__ == "__main__":
    assert os.getpid() == 1, "run this through 'make nights'"
    {"install": install, "play": play}[sys.argv[1]](sys.argv[2], Path(sys.argv[3]))
