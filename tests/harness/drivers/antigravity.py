"""Drive agents of the Antigravity SDK through `sdk_program.py`. The CLI is on no registry, so nothing drives it."""

import json
import subprocess
import sys
from pathlib import Path

from harness.agents import WAKE_LINE, Conversation, unique
from harness.terminal import BOUND_S, wait_until

LABELS = {"toolSummary": "A step", "toolAction": "Working"}
"""Arguments that every tool of Antigravity requires."""


class Program:
    """One Python program, which can run several agents."""

    NAME = "antigravity"
    ENVIRON = {}  # noqa: RUF012

    @classmethod
    def prepare(cls, home):
        """The program passes the model's address itself."""

    @classmethod
    def configure(cls, home):
        """It has no settings."""

    def __init__(self, box, **environ):
        self.box = box
        box.model.answers_repeats = True  # the engine sometimes sends the last request of a woken turn twice
        (packages,) = (box.home.programs.parent / self.NAME).glob("lib/*/site-packages")
        self.output = box.home.path / unique("output")
        self._taken = []
        script = Path(__file__).parents[1] / "sdk_program.py"
        python = Path(box.environ["PATH"].partition(":")[0], Path(sys.executable).name)
        with self.output.open("w") as output:
            self.process = subprocess.Popen(
                [python, "-BP", script, box.model.url],
                env=box.environ | {"SDK_PACKAGES": str(packages)} | environ,
                cwd=box.home.project,
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                text=True,
                start_new_session=True,
            )

    def tell(self, command, name, **options):
        print(json.dumps([command, name, options]), file=self.process.stdin, flush=True)

    def result(self, command, name):
        def find():
            assert self.process.poll() is None, self.output.read_text()
            lines = enumerate(self.output.read_text().splitlines())
            start = json.dumps([command, name])[:-1]
            return next(((at, line) for at, line in lines if line.startswith(start) and at not in self._taken), None)

        at, line = wait_until(find, f"the result of {command}")
        self._taken.append(at)
        print(line)
        return json.loads(line)[2]

    def open(self, **options):
        agent = SdkAgent(self, unique("agent"))
        self.tell("open", agent.name, **options)
        assert self.result("open", agent.name) is None
        return agent

    def start(self, **options):
        agent = self.open(**options)
        agent.expect_joined()
        return agent

    def finish(self):
        """Let the program exit, and check that it printed only its results and the SDK's warnings."""
        self.process.stdin.close()
        assert self.process.wait(BOUND_S) == 0
        lines = [line for line in self.output.read_text().splitlines() if "System step error" not in line]
        assert len(lines) == len(self._taken), lines


class SdkAgent(Conversation):
    """An agent or a subagent. `id` is its ID on the bus."""

    thread = None

    def __init__(self, program, name):
        super().__init__(program.box, "mcp_sotbus")
        self.program, self.name, self.handle = program, name, None

    def expect_joined(self):
        def new():
            listed = map(json.loads, self.box.sotbus("recipients", "--json").splitlines())
            ids = (one["address"].partition("@")[0] for one in listed if one["kind"] == "instance")
            return next((one for one in ids if one not in self.box.claimed and self.box.handle_of(one)), None)

        self.id = wait_until(new, "the agent joins")
        self.handle = self.box.handle_of(self.id)
        self.box.claimed[self.id] = self

    def adopt(self, prompt=""):
        self.request = self.box.model.take(lambda request: prompt in request.text("user"), f"a turn for {prompt!r}")
        self.thread = self.request.thread

    def begin_turn(self):
        prompt = unique("prompt")
        self.program.tell("chat", self.name, prompt=prompt)
        self.adopt(prompt)

    def end_turn(self):
        self.respond("done")
        assert self.program.result("chat", self.name).endswith("done")

    def expect_wake(self):
        self.adopt(WAKE_LINE)
        self.box.model.pending.append(self.request)
        self.next_request()

    def read_mail(self):
        return self.given_mail() + self.run("sotbus poll")

    def run(self, command):
        given = {"CommandLine": command, "Cwd": str(self.box.home.project), "WaitMsBeforeAsync": 10_000}
        return self.call({"tool": "run_command", "given": given | LABELS})

    def tool(self, name, **arguments):
        return self.call({"tool": f"{self.tools}_{name}", "given": arguments | LABELS})

    def subagent(self):
        prompt, child = unique("subtask"), SdkAgent(self.program, self.name)
        wanted = [{"TypeName": "self", "Role": "Helper", "Prompt": prompt}]
        self.call({"tool": "invoke_subagent", "given": {"Subagents": wanted, **LABELS}})
        child.adopt(prompt)
        return child

    def close(self):
        self.program.tell("close", self.name)
        assert self.program.result("close", self.name) is None
        self.box.claimed.pop(self.id, None)
