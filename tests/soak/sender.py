"""Sends one agent's messages, retries those that can be retried, and journals what it was told."""

from __future__ import annotations

import asyncio
import itertools
import json
import random
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterator
from typing import IO, Any

from soak import traffic
from soak.checker import ACCEPTED, FAILED, HELD, UNKNOWN, digest
from soak.long_absence import horizon
from soak.traffic import LOCAL, WORKER, Ids, Target
from soak.wire import LOST, Wire

from sotbus import SotbusError
from sotbus.aio import Bus

Ask = Callable[[dict[str, Any]], Awaitable[dict[str, Any]]]

PER_CONNECTION = 16
"""A node works on no more requests of one connection at a time."""

ONCE = {"no key": 87, "key": 12, "chosen ID": 1}
"""How a message is protected against being filed twice, in percent, once each way has been accepted."""

CHOSEN = "c"
"""Ends a tag that is also the message's ID. Other nodes know that message by a derived ID."""

REPLY_SHARE, REPEAT_SHARE, OLD_SHARE = 0.08, 0.1, 0.02
"""Replies among messages; accepted messages with a key that are sent again; replies to a message of long ago."""

RETRIES = 8
PAUSE_S, BUS_PAUSE_S = 0.05, 0.2
"""After a failure; between the sends through the Python API, which cost the most."""

HELD_PAUSE_S, HELD_PAUSE_MAX_S = 0.15, 15
"""After a held message, for each one since mail for its node last went through.

New mail queues behind held mail, which is sent one message at a time, so the senders must slow down until it drains.
"""

SLOW_S = 0.5
"""The longest gap between a sender's local messages while too few cross a link. Local mail is faster on any machine."""

REFUSALS = ("gone", "not_found", "not_here")
FILLER = 'Grüße, "世界" \\ 🙂\n\t{"to":"x"}\u2028 and some ordinary words. ' * 2000


class Sender:
    """``counts`` is for :func:`soak.traffic.required`."""

    def __init__(self, node: str, role: str, ids: Ids, sockets: str, journal: IO[str], counts: Counter[str], seed: int):
        self.is_paused = False
        self._node, self._role, self._ids = node, role, ids
        self._name = traffic.name_of(role, node)
        self._sockets, self._journal, self._counts = sockets, journal, counts
        self._chance = random.Random(f"{seed} {self._name}")
        self._retrying: list[float] = []
        self._held_in_a_row: Counter[str] = Counter()
        self._serials = itertools.count()
        self._to_answer = {way: deque[Target](maxlen=100) for way in traffic.ROUTES}
        self._old: dict[str, list[Target]] = {way: [] for way in traffic.ROUTES}

    def may_answer(self, tag: str, message_id: str) -> None:
        """Note a message that this agent has read. Its tag says where a reply belongs."""
        role, node, _ = tag.split(":")
        way = traffic.route(self._node, node)
        re_there = tag if tag.endswith(CHOSEN) else message_id
        reply = Target("reply", "", traffic.own_mailbox(role, node, self._ids), re=(message_id, re_there))
        self._to_answer[way].append(reply)
        if len(self._old[way]) < 1000 and self._chance.random() < OLD_SHARE:
            self._old[way].append(reply)

    def horizon(self) -> float:
        """The latest horizon (:mod:`soak.long_absence`) from before which no message is being retried."""
        return min(self._retrying, default=horizon())

    async def run(self, in_flight: dict[str, int], bus: Bus | None) -> None:
        """Until ``is_paused``, and every message has its outcome."""
        self._in_flight = in_flight
        async with asyncio.TaskGroup() as tasks:
            for way, count in in_flight.items():
                if targets := list(traffic.targets(self._node, way, self._ids)):
                    chosen = self._choose(targets)
                    for number in range(count):
                        if number % PER_CONNECTION == 0:
                            wires = Wire(f"{self._sockets}/agent.sock"), Wire(f"{self._sockets}/sotbus.sock")
                        tasks.create_task(self._by_wire(way, chosen, *wires, may_hold=number == 0))
                    if bus is not None:
                        tasks.create_task(self._by_bus(way, targets, bus))

    async def _slow_down(self, way: str) -> None:
        if way == LOCAL and traffic.crossing_share(self._counts) < traffic.AIMED_CROSSING:
            await asyncio.sleep(SLOW_S * self._in_flight[LOCAL] * self._chance.random())

    def _choose(self, targets: list[Target]) -> Iterator[Target]:
        """Each target once, so that a short run has the rare ones too; then by weight."""
        yield from self._chance.sample(targets, len(targets))
        while True:
            yield from self._chance.choices(targets, [one.weight for one in targets], k=1000)

    async def _by_wire(
        self, way: str, targets: Iterator[Target], addresses: Wire, handles: Wire, *, may_hold: bool
    ) -> None:
        """:param may_hold: for one task of each route, whose messages to an address must then arrive in order."""
        chance, every = self._chance, traffic.targets(self._node, way, self._ids)
        to_return = next(one for one in every if one.mailbox is None and "@" in one.to[1:])  # a short run needs one too

        async def file(payload: dict[str, Any]) -> dict[str, Any]:
            once = payload.get("id") or payload.get("key")
            more = {"sotbus": {"id": once}} if once else {}
            response = await handles.ask(
                "comm.file", {"from": self._name, "to": payload["to"], "text": payload["text"], **more}
            )
            return response | {"id": once} if once and response.get("ok") else response

        async def send(payload: dict[str, Any]) -> dict[str, Any]:
            return await addresses.ask("send", payload | {"hold": may_hold})

        while not self.is_paused:
            await self._slow_down(way)
            if self._to_answer[way] and chance.random() < REPLY_SHARE:
                is_old = self._old[way] and chance.random() < OLD_SHARE
                target = chance.choice(self._old[way]) if is_old else self._to_answer[way].pop()
            elif may_hold and way != LOCAL and not self._counts["to nobody: held"] and chance.random() < 0.2:
                target = to_return
            else:
                target = next(targets)
            if target.kind.startswith("plain"):
                await self._send(way, target, file, handles, is_plain=True)
            else:
                as_worker = self._role == "review" and not target.re and chance.random() < 0.1
                await self._send(
                    way, target, send, addresses, as_worker=as_worker, may_hold=may_hold, in_order=may_hold
                )

    async def _by_bus(self, way: str, targets: list[Target], bus: Bus) -> None:
        """Here sotbus's own client decides whether an outcome is unknown, and appends while its node is down."""
        targets = [one for one in targets if not one.kind.startswith("plain")]

        async def send(payload: dict[str, Any]) -> dict[str, Any]:
            try:
                sent = await bus.send(**payload)
            except SotbusError as error:
                return _refusal(error)
            return {"ok": True, "id": sent.id, "outcome": sent.outcome}

        while not self.is_paused:
            await asyncio.sleep(BUS_PAUSE_S)
            await self._slow_down(way)
            target = self._chance.choices(targets, [one.weight for one in targets])[0]
            is_plain = None if target.to[0] == "@" else False
            outcome = await self._send(way, target, send, None, is_plain=is_plain, may_hold=True)
            self._counts[f"Python API: {outcome}"] += 1
            self._counts[f"{way} Python API: {outcome}"] += 1
            if way == LOCAL and self._chance.random() < 0.3:
                await self._broadcast(bus)

    async def _broadcast(self, bus: Bus) -> None:
        tag, text = self._new(self._role)
        for handle, error in await bus.broadcast(text):
            outcome = _outcome(_refusal(error)) if error else ACCEPTED
            entry = {"tag": f"{tag}>{handle}", "mailbox": f"{self._node}/inbox/{handle}", "sender": self._name}
            self._note(entry | {"outcome": outcome, "digest": digest(text)}, LOCAL, "broadcast")

    def _new(self, role: str, mark: str = "") -> tuple[str, str]:
        """A tag and a text; one in 5,000 is long."""
        tag, number = f"{role}:{self._node}:{next(self._serials)}{mark}", self._chance.randrange(5000)
        return tag, f"{tag} {FILLER[number % 50 : 60 + number % 200] if number else FILLER}"

    async def _send(
        self,
        way: str,
        target: Target,
        ask: Ask,
        wire: Wire | None,
        *,
        is_plain: bool | None = False,
        as_worker: bool = False,
        may_hold: bool = False,
        in_order: bool = False,
    ) -> str:
        """:param is_plain: whether the line has no attested sender; None if that is so only without an ID."""
        weights = [share if self._counts[f"{way} {one}: {ACCEPTED}"] else 50 for one, share in ONCE.items()]
        once = self._chance.choices(tuple(ONCE), weights)[0]
        if may_hold and target.mailbox is None:  # a return frees the key, so each retry could be returned too
            once = "no key"
        tag, text = self._new(WORKER if as_worker else self._role, CHOSEN if once == "chosen ID" else "")
        payload = {"to": target.to, "text": text} | {"key": {"key": tag}, "chosen ID": {"id": tag}}.get(once, {})
        entry: dict[str, Any] = {"tag": tag, "mailbox": target.mailbox, "digest": digest(text), "to": target.to}
        sender = self._ids[self._node][self._role]
        if as_worker:
            payload["child"], sender = WORKER, f"{sender}/{traffic.agent_id(WORKER)}"
        if target.re:
            payload["re"], entry["re"] = target.re
        if target.child:
            entry["child"] = target.child

        repeats = self._chance.random() < REPEAT_SHARE or not self._counts[f"{way} repeat: {ACCEPTED}"]
        responses = [await ask(payload)] if once == "no key" else await self._attempts(ask, wire, payload, repeats)
        if is_plain is None:
            is_plain = responses[0].get("id") == ""
        entry["sender"] = self._name if is_plain else f"{sender}@{self._node}"
        outcomes = [_outcome(response) for response in responses]
        outcome = entry["outcome"] = next(one for one in (ACCEPTED, HELD, UNKNOWN, FAILED) if one in outcomes)
        if may_hold and way != LOCAL:
            entry["home"] = traffic.own_mailbox(WORKER if as_worker else self._role, self._node, self._ids)
        if in_order and "@" in target.to[1:] and not (target.child or as_worker) and outcome in (ACCEPTED, HELD):
            entry["place"] = next(self._serials)
        entry["told"] = [
            f"{one} {response.get('code', '')}".strip() for one, response in zip(outcomes, responses, strict=True)
        ]
        if outcome in (UNKNOWN, FAILED):
            entry["error"] = responses[-1]["error"]
        if once != "chosen ID" or way == LOCAL:
            entry["ids"] = [response["id"] for response in responses if response.get("id")]
        labels = [target.kind, once]
        labels += ["bare address"] * (target.kind != "reply" and not is_plain and "@" not in target.to)
        labels += ["repeat"] * (outcomes.count(ACCEPTED) > 1)
        labels += ["retry of an unknown outcome"] * (outcomes[0] == UNKNOWN and len(outcomes) > 1)
        self._note(entry, way, *labels)
        if outcome == HELD:
            more = ["to nobody"] * (target.mailbox is None)
            self._counts.update(f"{label}: held" for label in (*labels, *more))
        if responses[-1].get("code") in REFUSALS and target.mailbox is None:
            self._counts[f"{way} {target.kind}: refused"] += 1
        for response in responses:
            if not response.get("ok"):
                self._counts[f"code {response['code']}: {_outcome(response)}"] += 1
                self._counts[f"{self._node}: connection lost"] += response is LOST
        node = (target.mailbox or "").partition("/")[0]
        if outcome == HELD:
            self._held_in_a_row[node] += 1
            await asyncio.sleep(min(HELD_PAUSE_S * self._held_in_a_row[node], HELD_PAUSE_MAX_S))
        elif outcome != ACCEPTED:
            await asyncio.sleep(PAUSE_S)
        elif may_hold and "@" in target.to[1:]:
            del self._held_in_a_row[node], self._held_in_a_row[""]
        return outcome

    async def _attempts(
        self, ask: Ask, wire: Wire | None, payload: dict[str, Any], repeats: bool
    ) -> list[dict[str, Any]]:
        """Send a message that has a key or an ID. :param repeats: send it again even if it succeeds."""

        async def retry() -> bool:
            if wire is not None:
                await wire.ready()
            if horizon() != began:  # a key protects a retry for a day only
                return False
            self._retrying.append(began)
            responses.append(await ask(payload))
            self._retrying.remove(began)
            return True

        began = horizon()
        responses = [await ask(payload)]
        if not responses[0].get("ok"):
            for number in range(RETRIES if _outcome(responses[0]) == UNKNOWN else 1):
                await asyncio.sleep(min(PAUSE_S * 2**number, 1))
                if not await retry() or responses[-1].get("ok"):
                    break
        elif repeats:
            await retry()
        return responses

    def _note(self, entry: dict[str, Any], way: str, *labels: str) -> None:
        self._journal.write(json.dumps(entry | {"crosses": way != LOCAL}) + "\n")
        self._counts[entry["outcome"]] += 1
        self._counts[f"{way}: {entry['outcome']}"] += 1
        for label in labels:
            self._counts[f"{way} {label}: {entry['outcome']}"] += 1


def _outcome(response: dict[str, Any]) -> str:
    if response.get("outcome") == HELD:
        return HELD
    return ACCEPTED if response.get("ok") else UNKNOWN if response.get("outcome_unknown") else FAILED


def _refusal(error: SotbusError) -> dict[str, Any]:
    return {"error": str(error), "code": error.code, "outcome_unknown": error.outcome_unknown}
