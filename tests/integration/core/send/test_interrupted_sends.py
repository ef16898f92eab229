"""A hub and two spokes: a node is killed, or a link is cut, at a random step of a send.

The nodes pause at each step (``support/stepping_node.py``), so the fault lands inside the send. The choices are seeded,
and a failure lists the steps, faults and responses of its message.
"""

import json
import random
import select
import signal
import socket
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial

import pytest
import trio
from support.agents import U, V
from support.federation import TALK
from support.paths import TESTS
from support.world import until
from support.zmq_ends import proxied

pytestmark = pytest.mark.never_rerun

ROUTES = {
    "explicit node": ("left", "on-hub@hub"),
    "default route": ("left", "on-right@right"),
    "handle": ("left", "@on-right"),
    "bare name": ("hub", "on-right"),
    "cached ID": ("hub", U),
    "cached ID with a local twin": ("left", V),
    "reply": ("right", None),
}
"""The sender's host and the target. ``U`` is live on left and parked on right; ``V`` is live on hub and parked on left.

So a send to either ID has a second place to go to once the first one is unreachable.
"""

FAULTS = ("kill hub", "kill left", "kill right", "cut left", "cut right")


@dataclass
class Message:
    text: str
    host: str
    words: tuple
    responses: list = field(default_factory=list)
    history: list = field(default_factory=list)


class Star:
    """The nodes and their agents. Each spoke dials the hub through a proxy. For a worker thread of trio."""

    def __init__(self, federation, hub, proxies):
        self.sites = {"hub": hub} | {host: federation.site(f"ann.{host}") for host in proxies}
        self.proxies, self.messages = proxies, []
        self.steps_path = hub.runtime / "steps"
        federation.star(*self.sites.values())
        for host, proxy in proxies.items():
            spoke = self.sites[host]
            hub.trust(spoke, role="linked", allow=(*TALK, "forward"), same_user=True, address=None)
            keys = {"allow": (*TALK, "relayed"), "same_user": True, "default_route": True}
            spoke.trust(hub, role="hub", address=proxy.address, **keys)
        for site in self.sites.values():
            site.node_program = (sys.executable, str(TESTS / "support" / "stepping_node.py"))
            site.begin = partial(site.begin, env={"TEST_STEPS": str(self.steps_path)})
        federation.start()
        self.agents = {host: site.agent(f"on-{host}") for host, site in self.sites.items()}
        self.readers = {f"on-{host}": agent for host, agent in self.agents.items()}
        self.readers |= {agent.id: agent for agent in self.agents.values()}
        for conversation, live, parked in ((U, "left", "right"), (V, "hub", "left")):
            self.readers[conversation] = self.sites[live].agent(conversation=conversation)
            self.sites[parked].agent(conversation=conversation).end()

    def message(self, route, keyed):
        """A new message. What its route needs is sent first: a question to reply to, or one that fills the cache."""
        (host, to), text = ROUTES[route], f"message {len(self.messages)}"
        if route == "reply":
            command, to = "reply", self.agents["left"].send("on-right@right", "question")["id"]
        else:
            command = "send"
            if to in (U, V):
                assert self.agents[host].send(to, "fills the cache")["outcome"] == "delivered"
        options = ("--key", text) if keyed else ()
        self.messages.append(Message(text, host, (command, "--json", "--no-hold", *options, to, text)))
        return self.messages[-1]

    def attempt(self, message, fault=None, at=None):
        """Send a message, with a fault at the step ``at``. Returns the steps up to that one, else all."""
        steps, seen = [], Counter()
        with ThreadPoolExecutor(1) as pool, self.listening() as listener:
            sending = pool.submit(self.agents[message.host].run, *message.words)
            while not sending.done() and at not in steps:
                if select.select([listener], [], [], 0.005)[0]:
                    with listener.accept()[0] as paused:
                        name = paused.recv(256).decode()
                        seen[name] += 1
                        steps.append((name, seen[name]))
                        if steps[-1] == at:
                            self.cause(fault)
        _, out, errors = sending.result()
        assert out, errors
        message.responses.append(json.loads(out))
        message.history += [*steps, *([fault] if at in steps else []), out.strip()]
        self.check(message)
        return steps

    @contextmanager
    def listening(self):
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
            listener.bind(str(self.steps_path))
            listener.listen()
            try:
                yield listener
            finally:
                self.steps_path.unlink()

    def cause(self, fault):
        action, host = fault.split()
        if action == "kill":
            self.sites[host].process.end(signal.SIGKILL)
        else:
            self.proxies[host].refuses = True
            trio.from_thread.run_sync(self.proxies[host].cut)

    def restart(self, *hosts):
        """Start those of these nodes that were killed."""
        dead = [self.sites[host] for host in hosts if self.sites[host].process.process.poll() is not None]
        for site in dead:
            site.start()
        for site in dead:
            site.process.until_said("READY=1")

    def repair(self):
        for proxy in self.proxies.values():
            proxy.refuses = False
        self.restart(*self.sites)
        for site in self.sites.values():
            until(lambda site=site: all(peer["state"] == "up" for peer in peers_of(site)))

    def copies(self, text):
        """The host, mailbox and line of each copy of a text."""
        return [
            (host, path.stem, json.loads(line))
            for host, site in self.sites.items()
            for path in (*site.base.glob("state/sotbus/mail/*/*.jsonl"), *site.home.glob("inbox/*.jsonl"))
            for line in path.read_text().splitlines(keepends=True)
            if line.endswith("\n") and json.loads(line)["msg"] == text
        ]

    def check(self, message):
        """The mailboxes of all nodes agree with what the sender was told."""
        with explained(message):
            copies, last = self.copies(message.text), message.responses[-1]
            successes = [one for one in message.responses if "error" not in one]
            assert len(copies) <= 1
            if successes:
                assert len(copies) == 1
                assert {one.get("id") for one in successes} <= {copies[0][2].get("sotbus", {}).get("id"), None}
            if "error" in last and not last.get("outcome_unknown"):
                assert copies == []

    def check_reply(self, message):
        """Whoever got the message can reply, and the sender gets that."""
        with explained(message):
            for host, mailbox, line in self.copies(message.text):
                reader = self.readers[mailbox]
                is_parked = not reader.address.endswith(host)
                if is_parked:
                    reader = self.sites[host].agent(conversation=mailbox)
                reader.ok("reply", line["sotbus"]["id"], f"re: {message.text}")
                if is_parked:
                    reader.end()
                [(host, _, reply)] = self.copies(f"re: {message.text}")
                assert (host, reply["sotbus"]["re"]) == (message.host, line["sotbus"]["id"])
                assert reply in self.agents[host].all_mail()


def peers_of(site):
    """Its peers, as they answer now."""
    return map(json.loads, site.command("peers", "--json").stdout.splitlines())


@contextmanager
def explained(message):
    try:
        yield
    except AssertionError as error:
        error.add_note("\n".join(map(str, (f"on {message.host}: {message.words}", *message.history))))
        raise


def interrupt(star, chance, route, keyed, steps):
    """Send one message with a fault, and retry it if it has a key. Returns whether the fault landed inside the send."""
    message, at = star.message(route, keyed), chance.choice(steps)
    hosts = {name.partition(":")[0] for name, _ in steps}
    faults = [one for one in FAULTS if one.split()[1] in hosts]
    fault = chance.choice([*faults, *[f"kill {at[0].partition(':')[0]}"] * 2])
    retries_early, second = chance.random() < 0.7, (chance.choice(faults), chance.choice(steps))
    retries_with_fault = chance.random() < 0.3
    landed = at in star.attempt(message, fault, at)
    if keyed and retries_early:
        star.restart(message.host)
        star.attempt(message)
    star.repair()
    star.check(message)
    if keyed and retries_with_fault:
        star.attempt(message, *second)
        star.repair()
        star.check(message)
    if keyed:
        star.attempt(message)
        with explained(message):
            assert "error" not in message.responses[-1]
    return landed


def interrupt_many(federation, hub, proxies, seed, rounds):
    """Learn the steps of each kind of send, interrupt each kind once a round, then kill all nodes and reply."""
    star, chance = Star(federation, hub, proxies), random.Random(seed)
    steps = {
        (route, keyed): sorted(star.attempt(star.message(route, keyed))) for route in ROUTES for keyed in (False, True)
    }
    assert {name.split()[2] for some in steps.values() for name, _ in some} == {"commit", "sync", "asking", "serving"}
    warm_up = len(star.messages)
    landed = [interrupt(star, chance, *kind, some) for _ in range(rounds) for kind, some in steps.items()]
    assert sum(landed) >= 0.75 * len(landed)
    for host in star.sites:
        star.cause(f"kill {host}")
    star.repair()
    for message in star.messages[warm_up:]:
        star.check(message)
        if "--key" in message.words or not message.words[-2].startswith("@"):  # plain mail for a handle has no ID
            star.check_reply(message)


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "rounds"), [(1, 2), pytest.param(2, 8, marks=pytest.mark.faults)])
async def test_an_interrupted_send_is_filed_at_most_once_as_its_response_says_and_can_be_replied_to(
    federation, seed, rounds
):
    hub = federation.site("ann.hub")
    async with proxied(hub.address) as left, proxied(hub.address) as right:
        await trio.to_thread.run_sync(interrupt_many, federation, hub, {"left": left, "right": right}, seed, rounds)
