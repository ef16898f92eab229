"""A node's sends over the view, with peers that a test scripts: deadlines, the location cache, and invalid lists."""

import sqlite3

import pytest
import trio
from support.address_node import AddressNode, outgoing
from support.agents import U, V

from sotbus.config.peers import Peer
from sotbus.errors import SotbusError
from sotbus.links import listing
from sotbus.links.links import Links
from sotbus.plugin.link_delivery import LinkDelivery
from sotbus.protocols import NotSentError
from sotbus.wire import link_frames
from sotbus.wire.operations import SendRequest

OWN, OTHER = "u.own", "bob.other"


def listed(address, *, live=True, kind="instance", label=""):
    return {"kind": kind, "address": address, "label": label, "live": live, "parked": not live}


class Peers:
    """A transport to scripted nodes. ``rows`` are their lists, and ``faults`` what they do for an operation instead."""

    def __init__(self):
        self.rows = {OWN: [], OTHER: []}
        self.faults = {}
        self.asked = []

    def reaches(self, node):
        return True

    async def request(self, node, request, deadline_s):
        op, payload, *_ = link_frames.decode_request(request)
        self.asked.append((op, node) if op != "send" else ("live_only" if payload.get("live_only") else op, node))
        fault = self.faults.get((op, node))
        if fault == "silent":
            await trio.sleep_forever()
        if fault == "down":
            raise NotSentError("down")
        return link_frames.encode_response(fault or self._response(op, payload, node))

    def _response(self, op, payload, node):
        if op == "recipients":
            return {"ok": True, "recipients": self.rows[node]}
        row = next((row for row in self.rows[node] if row["address"].startswith(payload["to"])), None)
        if row is None or (payload.get("live_only") and not row["live"]):
            return {"error": "no", "code": "not_live" if row else "not_found"}
        return {"ok": True, "outcome": "delivered", "id": payload["sotbus"]["id"], "to": row}


class Near:
    def __init__(self, node):
        self.node, self.peers = node, Peers()
        self.entries = [Peer("u", "own", "k1", allow=(), same_user=True), Peer("bob", "other", "k2", allow=())]
        self.links = Links({"fake": LinkDelivery(self.peers)}, self.entries)
        self.pipeline = node.build_pipeline(self.links, {})

    async def send(self, to, **more):
        """The address or the error, and what the peers were asked."""
        self.peers.asked = []
        try:
            result = (await self.pipeline.send(outgoing(V, SendRequest(to, "text", **more)))).address
        except SotbusError as error:
            result = error
        return result, sorted(self.peers.asked)


@pytest.fixture
def near_node(tmp_path, world, monkeypatch):
    async def inline(work, _limiter):  # a mock clock would jump while a thread works
        return work()

    for module in ("links.remote", "core.send.repeats"):
        monkeypatch.setattr(f"sotbus.{module}.run_in_thread", inline)
    node = AddressNode(str(tmp_path / "state"), world.box())
    yield Near(node)
    node.close()


LOOKUP = [("recipients", OTHER), ("recipients", OWN)]


@pytest.mark.spec("X46")
async def test_silent_peers_are_asked_at_once_and_cost_five_seconds_in_all(near_node, autojump_clock):
    near_node.peers.faults = {("recipients", OWN): "silent", ("recipients", OTHER): "silent"}
    error, _ = await near_node.send("guard")
    assert (error.code, error.nodes, error.outcome_unknown) == ("unavailable", (OTHER, OWN), False)
    assert trio.current_time() == pytest.approx(5)


@pytest.mark.spec("X47", "X54")
async def test_only_a_node_marked_as_the_users_own_decides_without_the_others(near_node, autojump_clock):
    near_node.peers.rows[OWN] = [listed(f"{U}@{OWN}")]
    near_node.peers.faults["recipients", OTHER] = "silent"
    assert (await near_node.send(U))[0] == f"{U}@{OWN}"
    assert trio.current_time() == 0
    near_node.links.replace([Peer("u", "own", "k1", allow=()), near_node.entries[1]])
    assert (await near_node.send(U))[0].code == "unavailable"


async def test_other_users_are_not_asked_for_a_local_id(near_node):
    near_node.node.register(U)
    found = await near_node.pipeline.router.resolve(U, trio.current_time() + 5)
    assert (found.is_here, near_node.peers.asked) == (True, [("recipients", OWN)])


async def test_a_local_recipient_that_ends_while_the_peers_are_asked_is_not_written_to(near_node, autojump_clock):
    session = near_node.node.register(U)
    near_node.peers.faults["recipients", OWN] = "silent"

    async def end():
        await trio.sleep(1)
        near_node.node.instances.release(session, "released")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(end)
        found = await near_node.pipeline.router.resolve(U, trio.current_time() + 15)
    assert (found.outcome.code, found.unreachable) == ("gone", (OWN,))
    near_node.peers.faults.clear()
    assert (await near_node.send(U))[0].code == "gone"


@pytest.mark.spec("X62", "X63")
async def test_a_location_is_used_for_sixty_seconds_and_use_does_not_extend_them(near_node, mock_clock):
    near_node.peers.rows[OTHER] = [listed(f"{U}@{OTHER}")]
    assert await near_node.send(U) == (f"{U}@{OTHER}", [*LOOKUP, ("send", OTHER)])
    near_node.peers.faults["recipients", OWN] = "down"
    mock_clock.jump(59)
    assert await near_node.send(U.upper()) == (f"{U}@{OTHER}", [("live_only", OTHER)])
    mock_clock.jump(1)
    assert (await near_node.send(U))[0].code == "unavailable"


@pytest.mark.spec("X62")
@pytest.mark.parametrize(
    ("to", "row", "refusal"),
    [
        ("guard", listed(f"{U}@{OTHER}", label="guard"), None),
        (f"{U}@{OTHER}", listed(f"{U}@{OTHER}"), None),
        (U, listed(f"{U}@{OTHER}", live=False), None),
        (U, listed(f"{U}@{OTHER}"), {"error": "no", "code": "op_denied"}),
    ],
    ids=["a name", "an explicit address", "a parked session", "a refused message"],
)
async def test_nothing_else_is_cached(near_node, to, row, refusal):
    near_node.peers.rows[OTHER], near_node.peers.faults["send", OTHER] = [row], refusal
    assert ("send", OTHER) in (await near_node.send(to))[1]
    assert (await near_node.send(U))[1] == [*LOOKUP, ("send", OTHER)]


@pytest.mark.spec("X64")
@pytest.mark.parametrize("fault", [None, "down", {"error": "no", "code": "gone"}, {"error": "no", "code": "op_denied"}])
async def test_a_certain_failure_of_a_cached_send_resolves_again(near_node, fault):
    near_node.peers.rows[OTHER] = [listed(f"{U}@{OTHER}")]
    await near_node.send(U)
    near_node.peers.rows = {OTHER: [listed(f"{U}@{OTHER}", live=False)], OWN: [listed(f"{U}@{OWN}")]}
    near_node.peers.faults["send", OTHER] = fault
    address, asked = await near_node.send(U, key="k")
    assert (address, asked[0], asked[-1]) == (f"{U}@{OWN}", ("live_only", OTHER), ("send", OWN))
    assert (await near_node.send(U))[1] == [("live_only", OWN)]


async def test_an_unknown_outcome_evicts_and_is_retried_only_at_the_same_node(near_node, autojump_clock):
    near_node.peers.rows[OTHER] = [listed(f"{U}@{OTHER}")]
    await near_node.send(U)
    near_node.peers.rows[OWN], near_node.peers.faults["send", OTHER] = [listed(f"{U}@{OWN}")], "silent"
    error, asked = await near_node.send(U, key="k")
    assert (error.outcome_unknown, asked, trio.current_time()) == (True, [("live_only", OTHER)], pytest.approx(5))
    near_node.peers.faults["send", OTHER] = "down"
    error, asked = await near_node.send(U, key="k")
    assert (error.outcome_unknown, asked) == (True, [("send", OTHER)])
    assert (await near_node.send(U))[0] == f"{U}@{OWN}"


async def test_reloading_the_peers_file_clears_the_cache(near_node):
    near_node.peers.rows[OTHER] = [listed(f"{U}@{OTHER}")]
    await near_node.send(U)
    near_node.links.replace(near_node.entries)
    assert (await near_node.send(U))[1] == [*LOOKUP, ("send", OTHER)]


async def test_a_refusal_without_a_reason_still_fails_closed(near_node):
    near_node.peers.rows[OWN] = [listed(f"guard@{OWN}", kind="service")]
    near_node.peers.faults["recipients", OTHER] = {"error": "", "code": "op_denied"}
    error, asked = await near_node.send("guard")
    assert (getattr(error, "nodes", error), asked) == ((OTHER,), LOOKUP)


@pytest.fixture
def off(near_node):
    """The peer ``OTHER`` is down and would keep a request waiting. It was last seen without any name."""
    near_node.links.up[OWN] = {"fake": 0.0}
    near_node.links.known_names.note_all(OTHER, [])
    near_node.peers.faults["recipients", OTHER] = "silent"


async def test_a_handle_does_not_wait_for_a_link_that_is_down(near_node, off, autojump_clock):
    near_node.peers.rows[OWN] = [listed(f"api@{OWN}", kind="handle")]
    assert await near_node.send("api") == (f"api@{OWN}", [("recipients", OWN), ("send", OWN)])
    assert trio.current_time() == 0


@pytest.mark.parametrize("row", [listed(f"api@{OWN}", kind="service"), listed(f"{U}@{OWN}", label="api")])
async def test_a_service_and_a_label_need_even_a_node_that_was_seen_without_the_name(
    near_node, off, row, autojump_clock
):
    near_node.peers.rows[OWN] = [row]
    assert (await near_node.send("api"))[0].nodes == (OTHER,)


async def test_each_answer_corrects_what_a_node_was_seen_to_have(near_node, off):
    near_node.links.up[OTHER] = {"fake": 0.0}
    near_node.peers.rows = {OWN: [listed(f"api@{OWN}", kind="handle")], OTHER: [listed(f"API@{OTHER}", kind="service")]}
    for rows, blockers in [(near_node.peers.rows[OTHER], (OTHER,)), ([], None)]:
        near_node.peers.faults, near_node.peers.rows[OTHER] = {}, rows
        await near_node.send("api")
        near_node.peers.faults["recipients", OTHER] = "down"
        assert getattr((await near_node.send("api"))[0], "nodes", None) == blockers


async def test_a_node_that_withholds_its_list_blocks_handles_too(near_node, off):
    near_node.links.up[OTHER] = {"fake": 0.0}
    near_node.peers.rows[OWN] = [listed(f"api@{OWN}", kind="handle")]
    near_node.peers.faults["recipients", OTHER] = {"error": "no", "code": "op_denied"}
    assert (await near_node.send("api"))[0].nodes == (OTHER,)


@pytest.mark.parametrize("content", ["", "[]", '{"nodes": [{"node": "u.own", "names": [1]}]}'])
def test_damaged_stored_names_count_as_none(near_node, tmp_path, content):
    (tmp_path / "names.json").write_text(content)
    near_node.links.known_names.load(str(tmp_path), [OWN])
    assert near_node.links.known_names.had(OWN, "api") is None


async def test_a_full_disk_sends_nothing_and_leaves_earlier_records_readable(near_node, monkeypatch):
    near_node.peers.rows[OTHER] = [listed(f"{U}@{OTHER}")]
    await near_node.send(f"{U}@{OTHER}", id="first")

    def full(*_):
        raise sqlite3.OperationalError("database or disk is full")

    with monkeypatch.context() as disk:
        disk.setattr(near_node.node.store, "_write", full)
        error, asked = await near_node.send(f"{U}@{OTHER}")
        assert (error.outcome_unknown, asked) == (False, [])
        assert near_node.node.receipts.crossings.own("first").peer == OTHER
    assert near_node.node.receipts.crossings.own("first").filed


async def test_a_sender_never_sees_not_live(near_node):
    near_node.peers.faults["send", OTHER] = {"error": "no", "code": "not_live"}
    assert (await near_node.send(f"{U}@{OTHER}"))[0].code == "unavailable"


@pytest.mark.spec("X49")
@pytest.mark.parametrize(
    "row",
    [
        listed(f"guard@{OWN}", kind="service"),
        listed(f"guard@{OTHER}"),
        listed(f"{U}@{OTHER}", kind="service", label="guard"),
        listed(f"{U}@{OTHER}", label="guard@"),
        listed(f"guard@{OTHER}@x", kind="service"),
    ],
    ids=["another node's", "a name as an ID", "an ID as a service", "an invalid label", "no address"],
)
async def test_an_invalid_row_captures_no_name(near_node, row):
    near_node.peers.rows[OTHER] = [row]
    assert (await near_node.send("guard"))[0].code == "not_found"


@pytest.mark.parametrize(
    "response",
    [
        {"ok": True},
        {"ok": True, "outcome": "delivered", "id": "x", "to": listed(f"{U}@{OWN}")},
        {"ok": True, "outcome": "delivered", "id": "x", "to": listed(f"{U}@{OTHER}", kind="service")},
    ],
)
async def test_an_invalid_response_leaves_the_outcome_unknown(near_node, response):
    near_node.peers.faults["send", OTHER] = response
    assert (await near_node.send(f"{U}@{OTHER}"))[0].outcome_unknown


@pytest.mark.parametrize("rows", [0, 2500])
async def test_an_endless_list_is_cut_off_and_counts_as_a_failure(near_node, rows):
    page = {"ok": True, "recipients": [listed(f"{U}@{OTHER}")] * rows, "more": True}
    near_node.peers.faults["recipients", OTHER] = page
    found = (await listing.list_nodes(near_node.links, [OTHER], trio.current_time() + 5))[OTHER]
    assert (found.answer.status, found.rows) == ("unreachable", [])
    assert len(near_node.peers.asked) <= listing.MAX_ROWS // 2500 + 1
