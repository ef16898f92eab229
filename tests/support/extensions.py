"""Run an installed JavaScript extension in a fake agent, and replay what the real one told it."""

import json
import re
import select
import subprocess
from contextlib import contextmanager
from pathlib import Path

from support.agents import OWN
from support.tools import require_tool
from support.world import WAIT_S, until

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


def install(harness, nodes, command=OWN):
    """Install an extension into a `NodeWorld`, with hooks that run in that world. Return the installer."""
    installer = harness.installer(nodes.environ())
    installer.command, installer.mcp_command = list(command), [*command, "mcp"]
    installer.install()
    set_patience(installer.files())
    return installer


def set_patience(paths, seconds=WAIT_S):
    """Set how long the extension in these files waits for a hook. Its own 1.5 s is too short on a busy machine."""
    for path in map(Path, paths):
        path.write_text(with_patience(path.read_text(), seconds))


def with_patience(source, seconds):
    """Return an extension's Python or JavaScript source with another timeout for hooks."""
    source = re.sub(r"(?<=PATIENCE_S = )[\d.]+", str(seconds), source)
    return re.sub(r"(?<=PATIENCE_MS = )\d+", str(round(seconds * 1000)), source)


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


class ScriptedHooks:
    """A program in place of sotbus, which records the input of each hook and prints what a test has prepared."""

    SCRIPT = """#!/bin/sh
cd "${0%/*}"
[ "$1" = hook ] || exit 1
printf '["%s", %s]\\n' "$2" "$(cat)" >> inputs
[ ! -e broken ] || exit 1
[ "$2" = wait ] || { cat "$2" && rm "$2"; exit 0; }
until [ -e wait ]; do sleep 0.02; kill -0 $PPID || exit; done
cat wait; rm wait; echo '[sot-comm] you have mail' >&2; exit 2
"""

    def __init__(self, folder):
        self.folder = folder / "scripted"
        self.folder.mkdir()
        (self.folder / "inputs").touch()
        (self.folder / "sotbus").write_text(self.SCRIPT)
        (self.folder / "sotbus").chmod(0o755)
        self.command = [str(self.folder / "sotbus")]

    def offer(self, event, token):
        """Make the next hook of this event offer mail, and return the text."""
        text = f'a "quoted"\nmessage é {token}'
        (self.folder / "new").write_text(json.dumps({"text": text, "summary": f"from {token}", "offer": token}))
        (self.folder / "new").rename(self.folder / event)
        return text

    def reported(self, field):
        """Return the events whose input had a value in this field, each with that value."""
        calls = map(json.loads, (self.folder / "inputs").read_text().splitlines())
        return [(event, given[field]) for event, given in calls if given.get(field, []) != []]

    def expect(self, event, count=1):
        until(lambda: (self.folder / "inputs").read_text().count(f'["{event}",') >= count)


def too_long_for_a_wake(text):
    """Pad a text so that it does not come with the wake, and the agent must poll."""
    return text.ljust(3000, ".")
