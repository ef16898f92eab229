"""Run an installed JavaScript extension in a fake agent, and replay what the real one told it."""

import json
import select
import subprocess
from contextlib import contextmanager
from pathlib import Path

from support.agents import OWN
from support.tools import require_tool
from support.world import WAIT_S

RECORDINGS = Path(__file__).parents[1] / "vectors/extensions"

PRELUDE = """
import { execFile } from "node:child_process";
import { createInterface } from "node:readline";

process.on("SIGTERM", () => process.exit());

const handlers = {
  run: ([program, ...words], env) =>
    new Promise((resolve) =>
      execFile(program, words, { env: { ...process.env, ...env } }, (error, stdout, stderr) =>
        resolve([error?.code ?? 0, stdout + stderr]),
      ),
    ),
};
"""

LOOP = """
for await (const line of createInterface({ input: process.stdin })) {
  const [name, ...values] = JSON.parse(line);
  console.log(JSON.stringify((await handlers[name](...values)) ?? null));
}
"""


def recordings(name):
    """The paths of an agent's recordings, one for each version."""
    found = sorted(RECORDINGS.glob(f"{name}-*.json"))
    assert found
    return found


def install(harness, nodes):
    """Install an extension into a `NodeWorld`, with hooks that run in that world. Return the installer."""
    installer = harness.installer(nodes.environ())
    installer.command, installer.mcp_command = list(OWN), [*OWN, "mcp"]
    installer.install()
    return installer


class Host:
    """A Node.js process. Its script adds functions to ``handlers``, and `call` runs them."""

    def __init__(self, process):
        self.process = process

    def call(self, name, *values):
        self.process.stdin.write(json.dumps([name, *values]) + "\n")
        self.process.stdin.flush()
        assert select.select([self.process.stdout], [], [], WAIT_S)[0], f"{name} does not return"
        return json.loads(self.process.stdout.readline())

    def sotbus(self, *words, status=0, **environ):
        """Run a command as the agent's shell tool would, and return its output."""
        found, output = self.call("run", [*OWN, *words], environ)
        assert found == status, output
        return output

    def exit(self):
        """Close its input, and check that nothing keeps it running and that it has printed nothing."""
        assert self.process.communicate(timeout=WAIT_S) == ("", "")
        assert self.process.returncode == 0


@contextmanager
def host(path, script, environ):
    """Write a script to `path`, and run it in that folder. Its name decides which agent sotbus sees."""
    node = require_tool("node", "nodejs")
    path.write_text(PRELUDE + script + LOOP)
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([node, path], cwd=path.parent, env=environ, text=True, **pipes) as process:
        try:
            yield Host(process)
        finally:
            process.terminate()
