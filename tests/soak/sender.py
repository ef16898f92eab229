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
from soak.checker import ACCEPTED, FAILED, UNKNOWN, digest
from soak.traffic import LOCAL, WORKER, Ids, Target
from soak.wire import LOST, Wire

from sotbus import SotbusError
from sotbus.aio import Bus

Ask = Callable[[dict[str, Any]], Awaitable[dict[str, Any]]]

PER_CONNECTION = 16
"""A node works on no more requests of one connection at a time."""

ONCE = {"no key": 87, "key": 12, "chosen ID": 1}
"""How a message is protected against being filed twice, in percent."""

CHOSEN = "c"
"""Ends a tag that is also the message's ID. Other nodes know that message by a derived ID."""

REPLY_SHARE, REPEAT_SHARE, OLD_SHARE = 0.08, 0.1, 0.02
"""Replies among messages; accepted messages with a key that are sent again; replies to a message of long ago."""

RETRIES = 8
PAUSE_S, BUS_PAUSE_S = 0.05, 0.2
"""After a failure; between the sends through the Python API, which cost the most."""

SLOW_S = 0.2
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
                        tasks.create_task(self._by_wire(way, chosen, *wires))
                    if bus is not None:
                        tasks.create_task(self._by_bus(way, targets, bus))

    def _choose(self, targets: list[Target]) -> Iterator[Target]:
        """Each target once, so that a short run has the rare ones too; then by weight."""
        yield from self._chance.sample(targets, len(targets))
        while True:
            yield from self._chance.choices(targets, [one.weight for one in targets], k=1000)

    async def _by_wire(self, way: str, targets: Iterator[Target], addresses: Wire, handles: Wire) -> None:
        chance = self._chance

        async def file(payload: dict[str, Any]) -> dict[str, Any]:
            once = payload.get("id") or payload.get("key")
            more = {"sotbus": {"id": once}} if once else {}
            response = await handles.ask(
                "comm.file", {"from": self._name, "to": payload["to"], "text": payload["text"], **more}
            )
            return response | {"id": once} if once and response.get("ok") else response

        async def send(payload: dict[str, Any]) -> dict[str, Any]:
            return await addresses.ask("send", payload)

        while not self.is_paused:
            if way == LOCAL and traffic.crossing_share(self._counts) < traffic.AIMED_CROSSING:
                await asyncio.sleep(SLOW_S * self._in_flight[LOCAL] * chance.random())
            if self._to_answer[way] and chance.random() < REPLY_SHARE:
                is_old = self._old[way] and chance.random() < OLD_SHARE
                target = chance.choice(self._old[way]) if is_old else self._to_answer[way].pop()
            else:
                target = next(targets)
            if target.kind.startswith("plain"):
                await self._send(way, target, file, is_plain=True)
            else:
                as_worker = self._role == "review" and not target.re and chance.random() < 0.1
                await self._send(way, target, send, as_worker=as_worker)

    async def _by_bus(self, way: str, targets: list[Target], bus: Bus) -> None:
        """Here sotbus's own client decides whether an outcome is unknown, and appends to local handles by itself."""
        targets = [one for one in targets if not one.kind.startswith("plain")]

        async def send(payload: dict[str, Any]) -> dict[str, Any]:
            try:
                sent = await bus.send(**payload)
            except SotbusError as error:
                return _refusal(error)
            return {"ok": True, "id": sent.id}

        while not self.is_paused:
            await asyncio.sleep(BUS_PAUSE_S)
            target = self._chance.choices(targets, [one.weight for one in targets])[0]
            outcome = await self._send(way, target, send, is_plain=None if target.to[0] == "@" else False)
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
        self, way: str, target: Target, ask: Ask, *, is_plain: bool | None = False, as_worker: bool = False
    ) -> str:
        """:param is_plain: whether the line has no attested sender; None if that is so unless it has a key."""
        once = self._chance.choices(tuple(ONCE), ONCE.values())[0]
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
        is_plain = once == "no key" if is_plain is None else is_plain
        entry["sender"] = self._name if is_plain else f"{sender}@{self._node}"

        responses = await self._attempts(ask, payload, can_retry=once != "no key")
        outcomes = [_outcome(response) for response in responses]
        outcome = entry["outcome"] = next(one for one in (ACCEPTED, UNKNOWN, FAILED) if one in outcomes)
        entry["told"] = [
            f"{one} {response.get('code', '')}".strip() for one, response in zip(outcomes, responses, strict=True)
        ]
        if outcome != ACCEPTED:
            entry["error"] = responses[-1]["error"]
        if once != "chosen ID" or way == LOCAL:
            entry["ids"] = [response["id"] for response in responses if response.get("id")]
        labels = [target.kind, once]
        labels += ["bare address"] * (target.kind != "reply" and not is_plain and "@" not in target.to)
        labels += ["repeat"] * (outcomes.count(ACCEPTED) > 1)
        labels += ["retry of an unknown outcome"] * (outcomes[0] == UNKNOWN and len(outcomes) > 1)
        self._note(entry, way, *labels)
        if responses[-1].get("code") in REFUSALS and target.mailbox is None:
            self._counts[f"{way} {target.kind}: refused"] += 1
        for response in responses:
            if not response.get("ok"):
                self._counts[f"code {response['code']}: {_outcome(response)}"] += 1
                self._counts[f"{self._node}: connection lost"] += response is LOST
        if outcome != ACCEPTED:
            await asyncio.sleep(PAUSE_S)
        return outcome

    async def _attempts(self, ask: Ask, payload: dict[str, Any], *, can_retry: bool) -> list[dict[str, Any]]:
        responses = [await ask(payload)]
        if can_retry and _outcome(responses[0]) != ACCEPTED:
            for number in range(RETRIES if _outcome(responses[0]) == UNKNOWN else 1):
                await asyncio.sleep(min(PAUSE_S * 2**number, 1))
                responses.append(await ask(payload))
                if responses[-1].get("ok"):
                    break
        elif can_retry and self._chance.random() < REPEAT_SHARE:
            responses.append(await ask(payload))
        return responses

    def _note(self, entry: dict[str, Any], way: str, *labels: str) -> None:
        self._journal.write(json.dumps(entry) + "\n")
        self._counts[entry["outcome"]] += 1
        self._counts[f"{way}: {entry['outcome']}"] += 1
        for label in labels:
            self._counts[f"{way} {label}: {entry['outcome']}"] += 1


def _outcome(response: dict[str, Any]) -> str:
    return ACCEPTED if response.get("ok") else UNKNOWN if response.get("outcome_unknown") else FAILED


def _refusal(error: SotbusError) -> dict[str, Any]:
    return {"error": str(error), "code": error.code, "outcome_unknown": error.outcome_unknown}
