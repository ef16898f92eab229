"""Helpers for tests of ``sotbus human feed`` on real nodes."""

import json
import subprocess
from contextlib import contextmanager

from support import fork_server
from support.agents import OWN
from support.world import until


def feed(site, *words):
    done = site.command("human", "feed", *words)
    assert done.returncode == 0, done
    return done.stdout


def said(site, *words):
    """Each message's names and text, without the time and the ID."""
    return [" ".join(line.split()[2:]) for line in feed(site, *words).splitlines() if line[0] != " "]


def texts(site, *words):
    return [json.loads(line)["text"] for line in feed(site, "--json", *words).splitlines()]


def exchange(asker, to, responder, question, answer):
    asked = asker.send(to, question)["id"]
    responder.mail()
    return asked, responder.json("reply", asked, answer)["id"]


@contextmanager
def following(site, *words):
    """Run ``--follow``, and give a function that returns the texts so far. The feed must not be empty.

    Its standard error is in :func:`notes`.
    """
    path = site.base / "followed"
    with path.open("w") as out, (site.base / "notes").open("w") as errors:
        command = [*OWN, "human", "feed", "--follow", "--json", *words]
        process = fork_server.Popen(command, env=site.environ(), stdin=subprocess.DEVNULL, stdout=out, stderr=errors)

    def seen():
        assert process.poll() is None
        return [json.loads(line)["text"] for line in path.read_text().split("\n")[:-1]]

    try:
        until(seen)
        yield seen
    finally:
        process.kill()
        process.wait()


def notes(site):
    """What the command of :func:`following` has printed on standard error."""
    return (site.base / "notes").read_text()


def append_plain(site, handle, texts, ts="2020-01-02T03:04:05Z"):
    """Append lines to an inbox, as another sot-comm program does."""
    with site.inbox(handle).open("a") as inbox:
        for text in texts:
            print(json.dumps({"from": "x", "to": handle, "repo": "r", "msg": text, "ts": ts}), file=inbox)
