"""A simulated Claude Code. It runs the real hooks and commands, and keeps a session file and a transcript.

Orders arrive as JSON lines on standard input. It reads mail only when sotbus tells it to. A message's text is a token,
followed by the seconds that the answer takes. After ``never`` it keeps a background task, and answers only when ordered
to. After ``screen`` it answers on its screen alone.
"""

import json
import os
import re
import select
import signal
import subprocess
import sys
import time
import uuid
from datetime import UTC, datetime
from pathlib import Path

import journal

FRAME = re.compile(r'<untrusted-message from="[^"]*"(?: id="([^"]*)")?[^\n]*\n(.*?)\n</untrusted-message>', re.DOTALL)

ERRORS = {"limit": "rate_limit", "outage": "server_error", "login": "authentication_failed"}

SIGNALS = (signal.SIGHUP, signal.SIGTERM)

OWN_PROMPT = "<task-notification>"
"""The beginning of a turn that neither the person nor mail has started."""

REMINDER = "You have not replied"


class ModelError(Exception):
    pass


class Agent:
    def __init__(self, name, conversation):
        self.name, self.conversation, self.profile = name, conversation, Path.home() / ".claude"
        self.watchers, self.wakes, self.orders, self.tasks = {}, [], [], []
        self.known = {entry.re for entry in journal.read() if entry.who == name}  # answered before a resume
        self.background_tasks = []

    @property
    def transcript(self):
        return self.profile / f"projects/{self.name}/{self.conversation}.jsonl"

    def note(self, kind, **fields):
        journal.note(kind, self.name, **fields)

    def serve(self, source):
        for number in SIGNALS:
            signal.signal(number, self.end_at_signal)
        self.start(source)
        while True:
            if self.wakes:
                self.turn(f"{OWN_PROMPT} {self.wakes.pop(0)}", is_wake=True)
            elif not self.orders:
                self.listen()
            elif (order := self.orders.pop(0))[0] in ("clear", "exit"):
                self.end(order[0])
            elif order[0] == "type":
                self.note("typed")
                self.turn("go on")
            else:
                self.turn(OWN_PROMPT, order)

    def listen(self):
        for fd in select.select([0, *self.watchers], [], [])[0]:
            if fd == 0:
                self.orders += map(json.loads, os.read(0, 1 << 16).splitlines())
                continue
            with self.watchers.pop(fd) as watcher:
                line = watcher.stderr.read()
            self.wakes += [line] * (watcher.returncode == 2)

    def start(self, source):
        os.environ["CLAUDE_CODE_SESSION_ID"] = self.conversation
        self.transcript.parent.mkdir(parents=True, exist_ok=True)
        self.note("started", box=os.uname().nodename, conversation=self.conversation, source=source)
        self.show("idle")
        self.hook("start", source=source)

    def end(self, how):
        self.note(how)
        self.hook("end", reason="clear" if how == "clear" else "prompt_input_exit")
        if how == "exit":
            self.quit()
        self.conversation, self.tasks = str(uuid.uuid4()), []
        self.background_tasks = []
        self.start("clear")

    def end_at_signal(self, *_):
        for number in SIGNALS:
            signal.signal(number, signal.SIG_IGN)
        self.hook("end", reason="other")
        self.quit()

    def quit(self):
        for watcher in self.watchers.values():
            watcher.kill()
        (self.profile / f"sessions/{os.getpid()}.json").unlink(missing_ok=True)
        sys.exit()

    def turn(self, prompt, order=None, is_wake=False):
        self.note("turn", is_wake=is_wake)
        self.show("busy")
        try:
            self.respond(self.hook("prompt", prompt=prompt) or prompt * is_wake)
            self.tasks += [order] if order else []
            while True:
                while self.tasks:
                    name, *arguments = self.tasks.pop(0)
                    getattr(self, name)(*arguments)
                    self.respond(self.hook("tool"))
                if not (text := self.hook("turn-end", background_tasks=self.background_tasks)):
                    break
                self.respond(text)
        except ModelError as failure:
            self.note("failed", error=str(failure))
            self.write("assistant", isApiErrorMessage=True, error=ERRORS[str(failure)])
            self.hook("turn-abort", error=ERRORS[str(failure)])
        self.show("idle")
        self.note("idle")

    def respond(self, text):
        """Give the model a hook's text, which holds mail, asks for a poll, or reminds it of a question."""
        self.write("attachment", text=text)
        if error := (journal.NIGHT / f"agents/{self.name}.error").read_text():
            raise ModelError(error)
        self.write("assistant")
        self.note("output")
        if frames := FRAME.findall(text):
            for message_id, body in frames:
                self.take(message_id, re.sub("(?m)^  ", "", body))
        elif text.startswith(REMINDER):
            self.note("reminded", text=text)
        elif text:
            assert "do not poll" not in text, text
            self.poll("poll")

    def poll(self, *words):
        for value in map(json.loads, self.run(*words, "--json").stdout.splitlines()):
            if "msg" in value:
                self.take(value.get("sotbus", {}).get("id", ""), value["msg"])

    def take(self, message_id, text):
        self.note("saw", text=text, id=message_id)
        if re.search(r"(?m)^m\d+ never$", text):
            self.background_tasks.append({"id": message_id})
        if (asked := re.search(r"(?m)^(m\d+) (\d+)$", text)) and asked[1] not in self.known:
            self.known.add(asked[1])
            self.tasks.append(["reply", message_id, asked[1], int(asked[2])])

    def send(self, fields, *words):
        self.note("sending", **fields)
        done = self.run(words[0], "--json", *words[1:])
        self.note("sent", token=fields["token"], status=done.returncode, output=done.stdout or done.stderr)

    def reply(self, message_id, token, work_s):
        time.sleep(work_s)
        self.background_tasks = [task for task in self.background_tasks if task["id"] != message_id]
        self.send({"token": f"r{token[1:]}", "re": token, "action": "reply"}, "reply", message_id, f"r{token[1:]}")

    def subagent(self, work_s, fields, *words):
        child = {"agent_id": f"a{fields['token']}", "agent_type": f"scout{fields['token']}"}
        self.hook("subagent-start", **child)
        self.send(fields, "send", "--as", child["agent_type"], *words[1:])
        time.sleep(work_s)
        self.hook("subagent-end", **child)

    def dialog(self):
        self.note("dialog")
        self.show("waiting")
        self.hook("blocked")
        while ["approve"] not in self.orders:
            self.listen()
        self.orders.remove(["approve"])
        self.note("approved")
        self.show("busy")

    def approve(self):
        """Do nothing: the turn failed before it could open its dialog."""

    def run(self, *words, given=""):
        return subprocess.run(["sotbus", *words], input=given, capture_output=True, text=True, check=False)

    def hook(self, event, **fields):
        given = json.dumps({"session_id": self.conversation, "transcript_path": str(self.transcript), **fields})
        if event in ("start", "prompt", "turn-end", "turn-abort"):
            words, pipe = ["sotbus", "hook", "wait", "--harness", "claude"], subprocess.PIPE
            watcher = subprocess.Popen(words, stdin=pipe, stdout=subprocess.DEVNULL, stderr=pipe, text=True)
            with watcher.stdin:
                watcher.stdin.write(given)
            self.watchers[watcher.stderr.fileno()] = watcher
        output = json.loads(self.run("hook", event, "--harness", "claude", given=given).stdout or "{}")
        return output.get("reason") or output.get("hookSpecificOutput", {}).get("additionalContext", "")

    def write(self, kind, **fields):
        message = {"id": str(uuid.uuid4()), "model": "simulated"}
        with self.transcript.open("a") as file:
            row = {"type": kind, "timestamp": datetime.now(UTC).isoformat(), "message": message, **fields}
            print(json.dumps(row), file=file)

    def show(self, status):
        state = {
            "pid": os.getpid(),
            "procStart": Path("/proc/self/stat").read_text().split()[21],
            "pidDomain": f"linux:{Path('/etc/machine-id').read_text().strip()}:{os.readlink('/proc/self/ns/pid')}",
            "sessionId": self.conversation,
            "status": status,
        }
        (self.profile / self.name).write_text(json.dumps(state))
        (self.profile / self.name).rename(self.profile / f"sessions/{os.getpid()}.json")


if __name__ == "__main__":
    os.chdir(os.environ["CLAUDE_PROJECT_DIR"])
    Agent(os.environ["SOT_COMM_NAME"], sys.argv[1]).serve(sys.argv[2])
