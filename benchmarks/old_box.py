"""A box as it is after a year of use, or at a multiple of that size, with its node running.

::

    with old_box(Path("/tmp/box"), YEAR) as box:  # or FRESH, or YEAR.times(10), or YEAR.times(0.1)
        box.run("human", "feed", "-n", "5").cpu_s  # a script's command
        box.agent.run(SOTBUS, "recipients").output  # an agent's command
        cpu_s(box.pid)  # the node

``python -m benchmarks.old_box FOLDER [TIMES]`` keeps one running until SIGTERM or Ctrl-C. In another shell,
``. FOLDER/box/env`` then points ``sotbus`` at it. Keep the folder's path short, since it holds sockets.

Five conversations and a job really run, and the past ones are copies of them (:mod:`benchmarks.aging`), spread over
a year at every size. Their mail is written directly (:mod:`benchmarks.past_mail`), and the node's own code indexes it.
Jobs are from the last 30 days, since the node forgets older ones. All limits are the defaults.

The box is a hub. Each live session is a small process that waits to be woken. Each link that is up leads to a real
node with one live session and no past, so their number stops at ``MOST_UP``, and all further links are down.
There are no old acknowledgements, and no old mail from other boxes.
"""

from __future__ import annotations

import json
import shlex
import signal
import sys
import time
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from benchmarks.agent_place import SOTBUS, Parent, Ran
from benchmarks.aging import DAY_S, Agent, Day, live_a_day, upkeep
from benchmarks.crowd import crowd
from benchmarks.harness import running, until
from benchmarks.node_place import NodePlace, free_address
from benchmarks.past_mail import Mailbox, Party, PastJobs, PastMail, set_cursor
from sotbus.config.key_file import KeyPair
from sotbus.links import known_names

YEAR_S = 365 * DAY_S
JOBS_S = 29 * DAY_S
MOST_UP = 12

SAMPLE = ("killed worktree subagent", "unread", "worktree", "")
"""The conversations that really run, beside their coordinator."""

PAGES = 300
"""The least unread mail in each backlog, so that a page is full on every box."""

RIGHTS = 'same_user = true\nallow = ["send", "reply", "list", "oversee", "{}"]'

PROGRAM = """\
import sys
from sotbus.sync import open_bus
with open_bus(sys.argv[1], expertise=["echoes"] if sys.argv[2:] else []) as bus:
    if sys.argv[2:]:
        bus.serve(lambda request: request.text)
"""


class Size(NamedTuple):
    messages: int
    past_sessions: int
    live_sessions: int
    unread: int
    jobs: int
    links: int

    def times(self, factor: float) -> Size:
        return Size(*(max(least, round(count * factor)) for least, count in zip(FRESH, self, strict=True)))

    @property
    def links_up(self) -> int:
        return min(MOST_UP, max(1, self.links * 2 // 5))


FRESH = Size(messages=1200, past_sessions=10, live_sessions=2, unread=3 * PAGES, jobs=2, links=2)
"""The least with which every command has something to show."""

YEAR = Size(messages=200_000, past_sessions=500, live_sessions=100, unread=10_000, jobs=1000, links=30)


@dataclass
class OldBox:
    """A running box. It also has these mailboxes, and the person's, each with much read mail:

    - ``echo``, a Python program that serves the topic ``echoes``, and ``sink``, a stopped one with a backlog;
    - ``guard`` and ``queue``, services with tokens for HTTP, of which ``queue`` has a backlog;
    - ``worker-0`` and so on, the live sessions, each with a little unread mail. Each spoke has a ``worker-0`` too.
    """

    size: Size
    place: NodePlace
    pid: int
    script: Parent
    agent: Agent
    """A live agent that has read all its mail, and has a tenth of the jobs."""
    behind: Agent
    """A live agent with most of the unread mail."""
    tokens: dict[str, str]
    spokes: list[NodePlace]
    """The boxes that are up: ``up0`` and so on. The others are ``down0`` and so on."""
    thread: str
    """The ID of a message to ``agent`` from half a year ago, which has one reply."""

    def run(self, *words: str, given: str = "", expect: str = "") -> Ran:
        """Run ``sotbus`` as a script that has not joined."""
        return self.script.run(SOTBUS, *words, given=given, expect=expect)


@contextmanager
def old_box(base: Path, size: Size = YEAR) -> Iterator[OldBox]:
    """Build a box in ``base / "box"``, and run it and its spokes during the block."""
    place = NodePlace(base, "box")
    address = free_address()
    key = _configure(place, f'[plugin.zmq]\nlisten = "{address}"\n[http]\nsocket = true\n')
    marks = live_a_day(place, SAMPLE)
    workers = [Party(str(uuid.uuid4()), f"worker-{number}") for number in range(size.live_sessions)]
    with ExitStack() as stack:
        script = stack.enter_context(closing(Parent(place.base / "script", place.environ)))
        with place.running():
            agent = stack.enter_context(closing(Agent(place, "api")))
            behind = stack.enter_context(closing(Agent(place, "behind")))
            tokens = _begin(place, script, agent)
        thread = _write_past(
            place, size, marks, Party(agent.id, agent.handle), Party(behind.id, behind.handle), workers
        )
        spokes = _link(base, place, size, key, address)
        pid = stack.enter_context(place.running())
        ids = [worker.id for worker in workers]
        stack.enter_context(crowd(place, len(ids), watchers=True, harness="claude", turn_s=0, conversations=ids))
        echo = (sys.executable, "-P", "-c", PROGRAM, "echo", "serve")
        stack.enter_context(running(echo, place.base / "echo.log", env=place.environ))
        for spoke in spokes:
            stack.enter_context(spoke.running(links=1))
            stack.enter_context(crowd(spoke, 1, watchers=True, harness="claude", turn_s=0))
        script.run(SOTBUS, "ask", "--wait", "1m", "echo", "ready", expect="ready")
        yield OldBox(size, place, pid, script, agent, behind, tokens, spokes, thread)


def _configure(place: NodePlace, more: str = "") -> str:
    """Write a config with the default plugins and limits, and return the node's public key."""
    (place.config / f"{place.host}.toml").write_text(f'extra_plugins = ["zmq"]\n[topology]\nhub = "box"\n{more}')
    place.sotbus("keys", "new")
    return str(json.loads(place.sotbus("keys", "show", "--json"))["public_key"])


def _begin(place: NodePlace, script: Parent, agent: Agent) -> dict[str, str]:
    """Create the programs and the services, and run the job. Return the services' tokens."""
    for name in ("echo", "sink"):
        script.run(sys.executable, "-P", "-c", PROGRAM, name)
    agent.run(SOTBUS, "run", "--", "echo", "done")
    mailbox = place.base / "state" / "sotbus" / "mail" / "instance" / f"{agent.id}.jsonl"
    until(lambda: mailbox.exists() and mailbox.stat().st_size, "the job's notice")
    return {name: place.sotbus("service", "register", name, "--token").split()[-1] for name in ("guard", "queue")}


def _link(base: Path, hub: NodePlace, size: Size, key: str, address: str) -> list[NodePlace]:
    """Add the links, and return the spokes that will run. The hub has listed the others before they went down."""
    spokes = [NodePlace(base, f"up{number}") for number in range(size.links_up)]
    for spoke in spokes:
        hub.trust(spoke.host, _configure(spoke), "linked", more=RIGHTS.format("forward"))
        spoke.trust(hub.host, key, "hub", address, more=RIGHTS.format("relayed") + "\ndefault_route = true")
    listed = []
    for host in (f"down{number}" for number in range(size.links - size.links_up)):
        hub.trust(host, KeyPair.new().public, "linked", more=RIGHTS.format("forward"))
        listed.append({"node": f"{hub.user}.{host}", "names": [f"@api-{host}"]})
    (hub.base / "state" / "sotbus" / known_names.FILE).write_text(json.dumps({"nodes": listed}))
    return spokes


def _write_past(
    place: NodePlace, size: Size, marks: list[str], agent: Party, behind: Party, workers: list[Party]
) -> str:
    """Write the past sessions, their mail and jobs, and the unread mail. Return the ID of an old question."""
    now = time.time()
    copies = size.past_sessions // (len(SAMPLE) + 1)
    period_s = (YEAR_S if size != FRESH else DAY_S) // (copies + 1)
    day = Day(place, marks, period_s)
    sample = _sample_parties(place, marks)
    day.repeat(range(1, copies + 1))
    mail = PastMail(place)
    mail.check_form(mail.by_id(Party(marks[-1], "")))  # the coordinator
    _sort_inboxes(place, mail)
    jobs = PastJobs(place, mail, agent)
    lasting = [
        mail.by_handle(agent.handle),
        mail.by_handle("echo"),
        *map(mail.of_service, ("human", "guard")),
    ]
    each = (size.messages - size.unread) // copies
    job_periods = max(1, min(copies, JOBS_S // period_s))
    thread = ""
    for ago in range(copies, 0, -1):
        parties = [Party(*(day.counterpart(mark, ago) for mark in party)) for party in sample]
        begun = now - ago * period_s
        worker = workers[ago % len(workers)]
        others = [*lasting, mail.by_handle(worker.handle)]
        mail.converse(
            [*parties, agent, worker], others, [begun + number * period_s / 2 / each for number in range(each)]
        )
        ended = begun + period_s / 2
        if ago == (copies + 1) // 2:
            thread = mail.send(parties[0], mail.by_id(agent), ended)
            mail.send(agent, mail.by_id(parties[0]), ended, thread)
        if ago <= job_periods:
            for number in range(ago - 1, size.jobs, job_periods):
                jobs.add(parties[number % len(parties)] if number % 10 else agent, ended + 1)
        mail.flush()
    jobs.store()
    mail.mark_read()
    _write_unread(mail, size, sample[0], behind, workers)
    for path in place.base.glob("state/sotbus/messages.db*"):
        path.unlink()
    upkeep(place)
    return thread


def _write_unread(mail: PastMail, size: Size, sender: Party, behind: Party, workers: list[Party]) -> None:
    """Only a handle's inbox may have more than 10,000 unread messages, so it gets most."""
    share = max(PAGES, size.unread * 9 // 100)
    targets: list[Mailbox] = [mail.of_service("queue"), mail.by_handle("sink")] * share
    if size.unread > 3 * PAGES:
        targets += [mail.by_handle(worker.handle) for worker in workers] * 5
        targets += [mail.by_id(behind)] * (share // 2)
    targets += [mail.by_handle(behind.handle)] * max(PAGES, size.unread - len(targets))
    begun = time.time() - 600
    for number, target in enumerate(targets):
        mail.send(sender, target, begun + 500 * number / len(targets))
    mail.flush()


def _sample_parties(place: NodePlace, marks: list[str]) -> list[Party]:
    records = (json.loads(path.read_bytes()) for path in sorted(place.comm.glob("state/sessions/*/by-id/*.json")))
    return [Party(record["instance"], record["handle"]) for record in records if record["instance"] in marks]


def _sort_inboxes(place: NodePlace, mail: PastMail) -> None:
    """Put the sample's lines after those of its earlier copies, in the inboxes that they share."""
    for path in place.comm.glob("inbox/project*.jsonl"):
        lines = sorted(path.read_bytes().splitlines(keepends=True), key=lambda line: json.loads(line)["ts"])
        path.write_bytes(b"".join(lines))
        set_cursor(mail.by_handle(path.stem), len(lines))


def main(folder: str, times: str = "1") -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), old_box(Path(folder).absolute(), YEAR.times(float(times))) as box:
        exports = (f"export {name}={shlex.quote(value)}\n" for name, value in box.place.own_environ.items())
        (box.place.base / "env").write_text("".join(exports))
        print(f"node {box.pid} runs; an old thread is {box.thread}; run: . {box.place.base}/env", flush=True)
        signal.pause()


if __name__ == "__main__":
    main(*sys.argv[1:])
