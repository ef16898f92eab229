"""What a node answers to ``comm.file``: the order of the verdicts, and who is asked."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from support.told_view import MANAGER, View, entry, pipeline_of, response_of, service_of
from support.world import World

from sotbus.api import FolderDelivery
from sotbus.comm import Folder
from sotbus.config.peers import Peer
from sotbus.core.send.waiters import REPLY, Waiters
from sotbus.errors import FilingFailed, InboxLockHeld
from sotbus.links.links import Links
from sotbus.machine.text import quoted
from sotbus.node.handlers.inbound import NodeInbound
from sotbus.plugin.guards import GuardedDelivery
from sotbus.plugin.link_delivery import LinkDelivery
from sotbus.protocols import Filing, NotSentError, OutcomeUnknownError
from sotbus.state.filing.batch import WriteTarget
from sotbus.state.filing.writer import FolderWriter, Workers
from sotbus.state.sessions.registry_view import RegistryTrouble
from sotbus.state.store.store import Store
from sotbus.testing import FakeDelivery, FakeTransport
from sotbus.wire.link_frames import decode_request, encode_response
from sotbus.wire.operations import FileRequest, HelloRequest

OK = {"ok": True}


class Boxes(FakeTransport):
    """A transport to other boxes, each of which answers as a test says: a payload, an error, or never (None)."""

    def __init__(self, answers: dict[str, dict[str, Any] | Exception | None]) -> None:
        super().__init__("own")
        self.answers = answers
        self.asked: list[tuple[str, str, dict[str, Any], float]] = []

    def reaches(self, node: str) -> bool:
        return node in self.answers

    async def request(self, node: str, request: bytes, deadline_s: float) -> bytes:
        op, payload, *_ = decode_request(request)
        self.asked.append((node, op, payload, deadline_s))
        answer = self.answers[node]
        if answer is None:
            await trio.sleep_forever()
        if isinstance(answer, Exception):
            raise answer
        assert answer is not None
        await trio.lowlevel.checkpoint()
        return encode_response(answer)


class Bench:
    """A pipeline, what it appended, and the boxes it may ask."""

    def __init__(self, view: View, boxes: Boxes | None = None, roles: dict[str, str] | None = None) -> None:
        self.view = view
        self.boxes = boxes or Boxes({})
        self.appended: list[Filing] = []
        self.append_error: Exception | None = None
        peers = [Peer("u", node.removeprefix("u."), "", role) for node, role in (roles or {}).items()]
        self.known: set[str] = set()
        self.store_hangs = False
        links = Links({"link": LinkDelivery(self.boxes)}, peers)
        self.failures: list[tuple[str, str]] = []
        self.alive: set[str] = set()
        self.pipeline = pipeline_of(view, links, self, self.alive.__contains__, self._note)

    async def write(self, filing: Filing, bound_s: float, *_: object, **_options) -> None:
        await trio.lowlevel.checkpoint()
        assert bound_s > 0
        if self.append_error is not None:
            raise self.append_error
        self.appended.append(filing)

    def _note(self, _event, handle, code, error):
        self.failures.append((handle, code))

    async def was_filed(self, filing: Filing) -> bool:
        await (trio.sleep_forever() if self.store_hangs else trio.lowlevel.checkpoint())
        return filing.message_id in self.known

    async def ask(
        self,
        to: str = "b",
        text: str = "t",
        *,
        forwarded: bool = False,
        origin: str | None = None,
        message_id: str | None = None,
    ) -> Any:
        request = FileRequest("a", to, text, message_id=message_id, forwarded=forwarded)
        return await response_of(self.pipeline, request, origin=origin)


@pytest.fixture
def listed(world: World) -> View:
    return View(world, {"b": entry(), "stale": entry(last_seen="2020-01-01T00:00:00Z"), "null": None, "odd": {}})


# ---- this folder's


async def test_an_unreadable_folder_is_answered_within_the_timeout(
    listed: View, autojump_clock: trio.testing.MockClock
) -> None:
    bench = Bench(listed)
    listed.hangs = True
    began = trio.current_time()
    answer = await bench.ask()
    assert trio.current_time() - began == pytest.approx(5.0)
    assert answer["code"] == "file_failed"
    root = listed.client.folder.root
    assert answer["error"] == f"the comm folder {root} on vm did not respond in time; nothing was filed"
    assert bench.appended == []


@pytest.mark.spec("S85", "S88")
async def test_a_listed_live_handle_is_appended_here_and_answered_ok(listed: View) -> None:
    bench = Bench(listed)
    assert await bench.ask() == OK
    [filing] = bench.appended
    assert (filing.to, filing.text) == ("b", "t")


@pytest.mark.spec("S88")
@pytest.mark.parametrize("to", ["", "-b", "a/b", "a..b", "b" * 65, "b ", "@b", "ü"])
async def test_an_invalid_handle_is_refused_before_any_lookup(listed: View, to: str) -> None:
    bench = Bench(listed)
    assert await bench.ask(to) == {"error": f"not a handle: {quoted(to)}", "code": "bad_handle"}
    assert listed.looks == 0


@pytest.mark.spec("S88")
@pytest.mark.parametrize("to", ["nobody", "null", "odd"])
async def test_an_unlisted_handle_is_reported_as_not_here(listed: View, to: str) -> None:
    assert await Bench(listed).ask(to) == {"error": f"no box knows that handle: {to}", "code": "not_here"}


@pytest.mark.spec("S88")
async def test_a_listed_handle_that_is_not_live_has_no_live_session(listed: View) -> None:
    bench = Bench(listed)
    assert await bench.ask("stale") == {"error": "no live session holds @stale", "code": "no_live_session"}
    assert bench.appended == []


@pytest.mark.spec("S88")
async def test_a_session_that_the_node_sees_alive_is_live_whatever_its_stamp_says(listed: View) -> None:
    bench = Bench(listed)
    bench.alive.update(["stale", "odd", "gone"])
    assert await bench.ask("stale") == OK
    assert [filing.to for filing in bench.appended] == ["stale"]
    assert (await bench.ask("gone"))["code"] == "not_here", "one that gave its handle back"
    bench.alive.clear()
    assert (await bench.ask("stale"))["code"] == "no_live_session"


async def test_a_failed_append_returns_file_failed_with_its_message(listed: View) -> None:
    bench = Bench(listed)
    bench.append_error = InboxLockHeld("the inbox lock for @b was held for 2s — nothing was appended")
    words = "the inbox lock for @b was held for 2s — nothing was appended"
    assert await bench.ask() == {"error": words, "code": "file_failed", "subcode": "inbox_locked"}
    bench.append_error = FilingFailed("the append failed: Input/output error", outcome_unknown=True)
    assert (await bench.ask())["outcome_unknown"] is True


async def test_a_missing_registry_lists_nobody_and_an_unreadable_one_is_a_failure(world: World) -> None:
    missing, unreadable = (
        View(world, {}, trouble=RegistryTrouble.MISSING),
        View(world, {}, trouble=RegistryTrouble.UNREADABLE),
    )
    assert (await Bench(missing).ask())["code"] == "not_here"
    assert await Bench(unreadable).ask() == {
        "error": "the registry could not be read, so @b is unverified; nothing was filed",
        "code": "file_failed",
    }


@pytest.mark.parametrize(
    ("text", "code"), [("", "bad_request"), ("x" * 300_000, "too_large"), ("\ud800", "bad_request")]
)
async def test_a_text_that_cannot_be_a_message_is_refused(listed: View, text: str, code: str) -> None:
    bench = Bench(listed)
    assert (await bench.ask(text=text))["code"] == code
    assert bench.appended == []


async def test_a_refusal_from_a_cached_snapshot_is_rechecked(listed: View) -> None:
    """A session that joined a moment ago is found, although the folder was looked at just before."""
    listed.later = listed.agents | {"new": entry()}
    bench = Bench(listed)
    assert await bench.ask("new") == OK
    assert listed.looks == 2


# ---- the hub and its record


@pytest.mark.spec("S66")
async def test_a_hub_whose_record_names_another_manager_refuses_every_filing_with_the_recovery(world: World) -> None:
    words = (
        "the inbox lock record names local x, written by machine y, a different lock manager from this hub's local m"
    )
    bench = Bench(View(world, {"b": entry()}, manager=None, refusal=words), Boxes({"u.far": OK}), {"u.far": "linked"})
    for to in ("b", "nobody"):
        for forwarded in (False, True):
            answer = await bench.ask(to, forwarded=forwarded)
            assert answer == {"error": words, "code": "file_failed"}  # before "unknown handle"
    assert bench.appended == []
    assert bench.boxes.asked == []


# ---- a guest


@pytest.mark.never_rerun
@pytest.mark.spec("S67", "S86")
async def test_a_guest_forwards_to_the_hub_once_and_returns_its_answer(world: World) -> None:
    refused = {"error": "no live session holds @b", "code": "no_live_session", "raised_by": "u.hub"}
    for answer in (OK, refused):
        view = View(world, {}, manager=None, refusal="x", guest=True)
        bench = Bench(view, Boxes({"u.hub": answer}), {"u.hub": "hub"})
        assert await bench.ask() == answer
        [(node, op, payload, _)] = bench.boxes.asked
        assert (node, op) == ("u.hub", "comm.file")
        assert payload == {"from": "a", "to": "b", "text": "t", "broadcast": False, "forwarded": True}
        assert bench.appended == []


@pytest.mark.spec("S67")
async def test_a_guest_never_forwards_a_forwarded_message(world: World) -> None:
    bench = Bench(View(world, {}, manager=None, refusal="x", guest=True), Boxes({"u.hub": OK}), {"u.hub": "hub"})
    words = "a forwarded frame reached a daemon that is not its folder's hub (vm)"
    assert await bench.ask(forwarded=True) == {"error": words, "code": "file_failed"}
    assert bench.boxes.asked == []


@pytest.mark.parametrize(
    ("error", "unknown"),
    [
        (NotSentError("no link is up"), False),
        (OutcomeUnknownError("no answer came"), True),
        (ValueError("boom"), True),
        (None, True),
    ],
)
async def test_a_hub_that_does_not_answer_is_file_failed(
    world: World, error: Exception | None, unknown: bool, autojump_clock: trio.testing.MockClock
) -> None:
    bench = Bench(View(world, {}, manager=None, refusal="x", guest=True), Boxes({"u.hub": error}), {"u.hub": "hub"})
    began = trio.current_time()
    answer = await bench.ask()
    assert answer["error"].startswith("the hub did not answer at u.hub: ")
    assert (answer["code"], answer.get("outcome_unknown", False)) == ("file_failed", unknown)
    assert trio.current_time() - began <= 5.0


async def test_a_guest_without_a_link_says_so(world: World) -> None:
    answer = await Bench(View(world, {}, manager=None, refusal="x", guest=True)).ask()
    assert answer["code"] == "file_failed"
    assert "has no link to it" in answer["error"]
    assert "sotbus link HUB" in answer["hint"]


async def test_a_guest_that_may_append_asks_the_hub_only_about_unlisted_handles(listed: View) -> None:
    listed.guest = True
    bench = Bench(listed, Boxes({"u.hub": OK}), {"u.hub": "hub"})
    assert await bench.ask("b") == OK
    assert bench.boxes.asked == []
    assert await bench.ask("far") == OK
    assert [payload["to"] for _, _, payload, _ in bench.boxes.asked] == ["far"]


# ---- a linked box


@pytest.mark.never_rerun
async def test_a_linked_box_sends_mail_for_an_unlisted_handle_to_its_hub_once(listed: View) -> None:
    bench = Bench(listed, Boxes({"u.hub": OK}), {"u.hub": "hub"})
    assert await bench.ask("far") == OK
    assert len(bench.boxes.asked) == 1
    unknown = {"error": "no box knows that handle: far", "code": "not_here"}
    assert await bench.ask("far", forwarded=True, origin="u.hub") == unknown  # an offer: from its own registry only
    assert await bench.ask("b", forwarded=True, origin="u.hub") == OK
    assert len(bench.boxes.asked) == 1


# ---- the hub's offer


def refusal(code: str, text: str = "words") -> dict[str, Any]:
    return {"error": text, "code": code}


UNKNOWN = refusal("not_here", "no box knows that handle: far")
STALE = refusal("no_live_session", "no live session holds @far")
SILENT = None
DOWN = NotSentError("no link is up")
HALF = refusal("file_failed", "the append failed") | {"outcome_unknown": True}


def offered(view: View, *answers: dict[str, Any] | Exception | None) -> Bench:
    boxes = Boxes({f"u.n{at}": answer for at, answer in enumerate(answers)})
    return Bench(view, boxes, dict.fromkeys(boxes.answers, "linked"))


@pytest.mark.spec("S86", "S87")
@pytest.mark.parametrize(
    ("answers", "expected"),
    [
        ([OK], OK),
        ([UNKNOWN, OK], OK),
        ([STALE, SILENT, OK], OK),  # the first ok wins, whatever else is said
        ([UNKNOWN, STALE, DOWN], STALE),  # else the listing box's own refusal
        (
            [UNKNOWN, refusal("file_failed", "the append failed: disk full")],
            refusal("file_failed", "the append failed: disk full"),
        ),
        ([UNKNOWN, UNKNOWN], UNKNOWN),
    ],
)
async def test_the_answer_to_an_offer_is_chosen_in_the_specified_order(
    listed: View,
    answers: Sequence[dict[str, Any] | Exception | None],
    expected: dict[str, Any],
    autojump_clock: trio.testing.MockClock,
) -> None:
    bench = offered(listed, *answers)
    assert await bench.ask("far") == expected
    assert sorted(node for node, *_ in bench.boxes.asked) == sorted(bench.boxes.answers)
    assert all(payload["forwarded"] is True for _, _, payload, _ in bench.boxes.asked)


@pytest.mark.never_rerun
@pytest.mark.spec("S86", "S87")
async def test_a_box_that_does_not_answer_an_offer_is_named_after_the_lock_wait_plus_a_second(
    listed: View, autojump_clock: trio.testing.MockClock
) -> None:
    bench = offered(listed, UNKNOWN, SILENT)
    began = trio.current_time()
    answer = await bench.ask("far")
    assert trio.current_time() - began == pytest.approx(2.0 + 1.0)
    assert answer["error"].startswith("u.n1 did not answer: ")
    assert (answer["code"], answer["outcome_unknown"]) == ("file_failed", True)
    assert {deadline for *_, deadline in bench.boxes.asked} == {3.0}


@pytest.mark.spec("S87")
async def test_boxes_that_should_hold_a_link_and_hold_none_are_named(listed: View) -> None:
    answer = await offered(listed, DOWN, UNKNOWN, DOWN).ask("far")
    words = "no box knows that handle: far (no link is up to u.n0, u.n2)"
    assert "send to far@BOX" in answer.pop("hint")
    assert answer == {"error": words, "code": "not_here"}


@pytest.mark.spec("S86")
async def test_an_offer_goes_to_every_linked_box_at_once_and_not_to_the_one_that_asks(
    listed: View, autojump_clock: trio.testing.MockClock
) -> None:
    bench = offered(listed, OK, SILENT, SILENT)
    began = trio.current_time()
    assert await bench.ask("far", forwarded=True, origin="u.n1") == OK
    assert trio.current_time() == began  # nobody waited for the silent one
    assert sorted(node for node, *_ in bench.boxes.asked) == ["u.n0", "u.n2"]


@pytest.mark.parametrize(
    ("answers", "code", "words"),
    [
        (
            [STALE, SILENT],
            "no_live_session",
            "no live session holds @far; u.n1 did not answer, so the outcome is unknown",
        ),
        (
            [SILENT, STALE],
            "no_live_session",
            "no live session holds @far; u.n0 did not answer, so the outcome is unknown",
        ),
        ([UNKNOWN, refusal("busy"), DOWN], "file_failed", "u.n1 did not answer: words"),
        ([refusal("bad_request"), refusal("internal")], "bad_request", "words; u.n1 did not answer"),
        ([refusal("unknown_op"), STALE], "no_live_session", "no live session holds @far; u.n0 did not answer"),
        ([{"error": "unknown op: comm.file"}, UNKNOWN], "file_failed", "u.n0 did not answer: unknown op: comm.file"),
        ([refusal("peer_rejected")], "file_failed", "u.n0 did not answer: words"),
        ([refusal("op_denied"), UNKNOWN], "file_failed", "u.n0 did not answer: words"),
        ([{"fine": True}, STALE], "no_live_session", "no live session holds @far; u.n0 did not answer"),
        ([STALE, HALF], "file_failed", "the append failed"),
        ([{"error": "none", "code": "not_here", "outcome_unknown": True}], "file_failed", "u.n0 did not answer: none"),
        (
            [ValueError("boom"), UNKNOWN],
            "file_failed",
            "u.n0 did not answer: the request to u.n0 failed (ValueError: boom)",
        ),
    ],
)
async def test_a_box_that_may_have_filed_an_offer_leaves_the_outcome_unknown_whatever_others_say(
    listed: View,
    answers: Sequence[dict[str, Any] | Exception | None],
    code: str,
    words: str,
    autojump_clock: trio.testing.MockClock,
) -> None:
    answer = await offered(listed, *answers).ask("far")
    assert (answer["code"], answer.get("outcome_unknown")) == (code, True)
    assert answer["error"].startswith(words)


async def test_a_box_skipped_as_busy_is_reported_as_busy_and_not_as_unlinked(listed: View) -> None:
    class Full(NotSentError):
        code = "busy"

    answer = await offered(listed, Full("64 requests wait; nothing was sent"), UNKNOWN).ask("far")
    assert answer == {"error": "u.n0 was not asked: 64 requests wait; nothing was sent", "code": "busy"}


async def test_an_invalid_answer_does_not_count_as_filed(listed: View) -> None:
    answer = await offered(listed, {"fine": True}).ask("far")
    assert answer["code"] == "file_failed"
    assert "neither ok nor a refusal" in answer["error"]


async def test_a_repeat_of_what_is_filed_is_answered_ok_although_its_recipient_has_gone(listed: View) -> None:
    bench = Bench(listed, Boxes({"u.hub": OK}), {"u.hub": "hub"})
    bench.known.add("m1")
    for to in ("stale", "nobody"):
        assert await bench.ask(to, message_id="m1") == OK
    assert bench.appended == []
    assert bench.boxes.asked == []
    assert (await bench.ask("stale", message_id="m2"))["code"] == "no_live_session"


async def test_a_retry_after_an_idle_period_is_answered_ok(
    listed: View, autojump_clock: trio.testing.MockClock
) -> None:
    """When the folder is looked at anew for it."""
    listed.fresh = True
    bench = Bench(listed, Boxes({"u.hub": OK}), {"u.hub": "hub"})
    bench.known.add("m1")
    for to in ("stale", "nobody"):
        await trio.sleep(60)
        assert await bench.ask(to, message_id="m1") == OK
    assert bench.appended == []
    assert bench.boxes.asked == []


async def test_a_store_that_hangs_leaves_the_outcome_unknown_within_the_bound(
    listed: View, autojump_clock: trio.testing.MockClock
) -> None:
    bench = Bench(listed)
    bench.store_hangs = True
    began = trio.current_time()
    answer = await bench.ask("stale", message_id="m1")
    assert (answer["code"], answer["outcome_unknown"]) == ("file_failed", True)
    assert trio.current_time() - began == 5.0


async def test_a_failed_filing_is_reported_but_a_refused_one_is_not(listed: View) -> None:
    bench = Bench(listed)
    bench.append_error = FilingFailed("the disk is full — nothing was appended")
    await bench.ask()
    await bench.ask("stale")
    await bench.ask("no handle")
    assert bench.failures == [("b", "file_failed")]


# ---- choosing a link


@pytest.mark.parametrize(
    ("first", "up", "asked", "filed"),
    [
        (OK, [], [1, 0], True),
        (OK, ["second"], [0, 1], True),
        (DOWN, ["first", "second"], [1, 1], True),
        (SILENT, ["first", "second"], [1, 0], False),
        (STALE, ["first", "second"], [1, 0], False),
    ],
)
async def test_a_link_that_is_up_is_used_and_another_only_if_nothing_was_sent(
    listed, first, up, asked, filed, autojump_clock
):
    bench, second = Bench(listed, Boxes({"u.hub": first}), {"u.hub": "hub"}), Boxes({"u.hub": OK})
    links = bench.pipeline.router.links
    links.deliveries = {"first": LinkDelivery(bench.boxes), "second": LinkDelivery(second)}
    inbound = NodeInbound(service_of(bench.pipeline), lambda _event, **_fields: None)
    for plugin in links.deliveries:
        inbound.for_plugin(plugin).up("u.hub")
    for plugin in links.deliveries.keys() - up:
        inbound.for_plugin(plugin).down("u.hub")
    assert ("u.hub" in links.up) == bool(up)
    assert (await bench.ask("far") == OK) == filed
    assert [len(bench.boxes.asked), len(second.asked)] == asked


@pytest.mark.parametrize(("operation", "deadline_s"), [(HelloRequest("hub"), 5), (FileRequest("a", "b", "t"), 10)])
async def test_each_operation_has_a_deadline(operation, deadline_s, autojump_clock):
    with pytest.raises(OutcomeUnknownError):
        await Links({"link": LinkDelivery(Boxes({"u.hub": SILENT}))}, []).ask("u.hub", operation)
    assert trio.current_time() == deadline_s


@pytest.mark.parametrize(("node", "to"), [("u.vm", "b"), ("u.hub", "far")])
async def test_any_delivery_gets_mail_for_its_recipients_and_cannot_hang_a_send(listed, node, to, autojump_clock):
    own, writer = FakeDelivery(node), Bench(listed)
    other_folder = FolderDelivery(Folder(f"{listed.client.folder.root}-other"), "u.vm", None)
    deliveries = {"other": other_folder, "own": GuardedDelivery("own", own)}
    pipeline = pipeline_of(listed, Links(deliveries, [Peer("u", "hub", "", "hub")]), writer)
    assert await response_of(pipeline, FileRequest("a", to, "t")) == OK
    assert (list(own.mailboxes), writer.appended) == ([to], [])
    own.deliver = lambda *_: trio.sleep_forever()
    assert (await response_of(pipeline, FileRequest("a", to, "t")))["outcome_unknown"]


@pytest.mark.never_rerun
async def test_the_batches_use_the_lock_manager_of_the_plugin(world, listed, nursery):
    world.folder.ensure()
    with closing(Store(str(world.base / "state" / "node.db"))) as store:
        writer = FolderWriter(
            WriteTarget(world.folder, None, store, listed.client.settings), Workers(trio.CapacityLimiter(1))
        )
        await nursery.start(writer.run)
        links = Links({"own": FolderDelivery(world.folder, "u.vm", lambda: MANAGER)}, [])
        assert await response_of(pipeline_of(listed, links, writer), FileRequest("a", "b", "t"), bound_s=60) == OK
    assert writer.mailboxes()[0].batches == 1


async def test_a_waiter_does_not_miss_a_reply_that_is_filed_while_it_looks(autojump_clock):
    waiters, results = Waiters(), [["reply"], []]

    async def look():
        reply = SimpleNamespace(fields={"re": "M1"})
        assert waiters.is_awaited(reply)
        waiters.filed(reply, SimpleNamespace(kind="service", mailbox="guard"))
        return results.pop()

    assert await waiters.long_poll((REPLY, "m1"), look, bool, 60, trio.sleep_forever) == ["reply"]
    assert trio.current_time() == 0


async def test_a_cancelled_send_counts_as_an_unknown_outcome(listed, autojump_clock):
    bench, waiters = Bench(listed), Waiters()
    bench.write = lambda *_, **_options: trio.sleep_forever()
    bench.pipeline.on_failed = [waiters.failed]
    with trio.move_on_after(1) as scope:
        await bench.ask()
    assert scope.cancelled_caught
    assert waiters.may_miss
