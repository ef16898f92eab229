"""Bare IDs and names over the view, and the location cache, between the real nodes of three users.

The sender is on ann.desk. Its view also has Ann's ann.lab and ann.nas, bob.tower, and cy.laptop, which only dials out.
A pinned node of another user counts as a user of its own, so "one other user" is always one node here. All tests share
the nodes, and each uses IDs and names of its own. They run over ZeroMQ, and over NATS, where only the
certificates say which nodes are Ann's.
"""

import signal
import time
import uuid
from contextlib import contextmanager

import pytest
from netns.sites import Network
from support.federation import TALK
from support.tools import require_tool
from support.world import until

pytestmark = pytest.mark.lab

DESK, LAB, NAS, BOB, CY = "ann.desk", "ann.lab", "ann.nas", "bob.tower", "cy.laptop"

TIMEOUT_S = 5.0

SILENCE = """
table ip silence {
    chain out {
        type filter hook output priority 0;
        oif "eth0" drop
    }
}
"""
"""The box still receives packets, but sends none (nft(8))."""


class View:
    """The nodes, and a sender on ann.desk."""

    def __init__(self, network):
        self.sites = {name: network.site(name, listens=name != CY) for name in (DESK, LAB, NAS, BOB, CY)}
        self.desk = self.sites[DESK]
        for name in (LAB, NAS, BOB, CY):
            site = self.sites[name]
            self.desk.trust(site, address=site.address, same_user=name in (LAB, NAS), view=True)
            self.grant(name, TALK)
        for site in self.sites.values():
            site.start()
        for site in self.sites.values():
            site.until_linked()
        self.sender = self.desk.agent(label="sender")

    def grant(self, node, rights):
        """Set what ann.desk may do on a node."""
        address = self.desk.address if node == CY else None
        self.sites[node].trust(self.desk, allow=rights, address=address, same_user=node in (LAB, NAS), view=True)

    def live(self, node, conversation, harness="claude"):
        return self.sites[node].agent(conversation=conversation, harness=harness)

    def parked(self, node, conversation, harness="claude"):
        self.live(node, conversation, harness).end()

    def labelled(self, node, label):
        return self.sites[node].agent(label=label)

    def service(self, node, name):
        return self.sites[node].service(name)

    def filed(self, text):
        """The node of each copy of a text."""
        return [name for name, site in self.sites.items() for one in site.texts() if one == text]

    def sent(self, to, sender=None):
        """The outcome and the address of a send that must be filed once, on the node that the result names."""
        text = uuid.uuid4().hex
        self.result = (sender or self.sender).send(to, text)
        assert "outcome" in self.result, self.result
        address = self.result["to"]["address"]
        assert self.filed(text) == [address.partition("@")[2]]
        return self.result["outcome"], address

    def refused(self, to, code):
        """The error of a send that must certainly fail with this code, and file nothing."""
        text = uuid.uuid4().hex
        error = self.sender.send(to, text, "--no-hold")
        assert (error.get("error"), error.get("outcome_unknown"), self.filed(text)) == (code, None, []), error
        return error

    def candidates(self, to):
        """The candidates of an ambiguous target, each of which must take a message as it is written."""
        candidates = self.refused(to, "ambiguous")["candidates"]
        assert [self.sent(one)[1] for one in candidates] == candidates
        return sorted(candidates)

    @contextmanager
    def down(self, *nodes):
        for node in nodes:
            self.sites[node].process.end(signal.SIGKILL)
        try:
            self.desk.until_links(*nodes, up=False)
            yield
        finally:
            for node in nodes:
                self.sites[node].start()
            for node in nodes:
                self.sites[node].until_linked()
                self.until_answers(node)

    @contextmanager
    def withholding(self, node, right):
        self.grant(node, tuple(one for one in TALK if one != right))
        try:
            yield
        finally:
            self.grant(node, TALK)

    @contextmanager
    def stopped(self, node):
        self.sites[node].process.tell(signal.SIGSTOP)
        try:
            yield
        finally:
            self.sites[node].process.tell(signal.SIGCONT)
            self.until_answers(node)

    @contextmanager
    def silenced(self, node):
        self.sites[node].net.run("nft", SILENCE)
        try:
            yield
        finally:
            self.sites[node].net.run("nft", "delete table ip silence")
            self.until_answers(node)

    def until_answers(self, node):
        """Wait until a node takes requests again; one that was stopped refuses them as too old for a moment."""
        until(lambda: self.sender.json("resolve", f"nobody@{node}").get("error") == "not_found")

    def end_agents(self):
        for site in self.sites.values():
            for agent in site.agents:
                if agent is not self.sender and agent.process.returncode is None:
                    agent.end()


@pytest.fixture(scope="module", params=["zmq", "nats"])
def shared_view(namespaces, tmp_path_factory, request):
    with Network(tmp_path_factory.mktemp("view")) as network:
        if request.param == "nats":
            network.use_nats(require_tool("nats-server", "nats-server"), (DESK, LAB, NAS, BOB, CY))
        yield View(network)


@pytest.fixture
def view(shared_view):
    yield shared_view
    shared_view.end_agents()


@pytest.fixture
def x():
    """A conversation ID that no node has seen."""
    return str(uuid.uuid4())


@pytest.fixture
def name():
    """A name that no node has seen."""
    return f"guard-{uuid.uuid4().hex[:12]}"


# ---- IDs that the sender's own nodes list


@pytest.mark.spec("X50", "X51", "X54")
@pytest.mark.parametrize("own", [DESK, LAB])
def test_one_live_session_on_own_nodes_wins_over_parked_ones_and_other_users(view, x, own):
    view.parked(NAS, x)
    for node in (own, BOB, CY):
        view.live(node, x)
    assert view.sent(x) == ("delivered", f"{x}@{own}")


@pytest.mark.spec("X52")
@pytest.mark.parametrize("nodes", [(DESK, LAB), (LAB, NAS)], ids="+".join)
def test_an_id_that_is_live_on_two_own_nodes_is_ambiguous(view, x, nodes):
    for node in (*nodes, BOB):
        view.live(node, x)
    assert view.candidates(x) == [f"{x}@{node}" for node in nodes]


@pytest.mark.spec("X53", "X54")
@pytest.mark.parametrize("nodes", [(NAS,), (NAS, LAB), (LAB, DESK)], ids="+".join)
def test_a_parked_id_on_own_nodes_queues_locally_or_on_the_first_node_though_it_is_live_elsewhere(view, x, nodes):
    for node in nodes:
        view.parked(node, x)
    view.live(BOB, x)
    assert view.sent(x) == ("queued", f"{x}@{nodes[-1]}")


@pytest.mark.parametrize(("state", "outcome"), [(View.live, "delivered"), (View.parked, "queued")])
def test_an_own_node_that_is_down_is_reported_and_does_not_block_an_id_on_another(view, x, state, outcome):
    state(view, LAB, x)
    view.live(NAS, x)
    with view.down(NAS):
        assert view.sent(x) == (outcome, f"{x}@{LAB}")
        assert view.result["unreachable"] == [NAS]


@pytest.mark.spec("X54")
def test_an_id_on_an_own_node_does_not_wait_for_another_users_silent_node(view, x):
    view.live(LAB, x)
    with view.stopped(BOB):
        begun = time.monotonic()
        assert view.sent(x) == ("delivered", f"{x}@{LAB}")
        assert time.monotonic() - begun < TIMEOUT_S
    assert "unreachable" not in view.result


# ---- IDs that only other users list


@pytest.mark.spec("X55", "X56")
@pytest.mark.parametrize("failed", [(NAS,), (CY,), (LAB, CY)], ids="+".join)
def test_nodes_that_are_down_block_another_users_id_until_its_node_is_named(view, x, failed):
    view.live(BOB, x)
    with view.down(*failed):
        error = view.refused(x, "unavailable")
        assert (error["nodes"], error["hint"]) == (list(failed), f"add the node: {x}@{BOB}")
        assert view.sent(f"{x}@{BOB}") == ("delivered", f"{x}@{BOB}")


@pytest.mark.spec("X55")
def test_a_node_that_withholds_its_list_blocks_another_users_id(view, x):
    view.live(CY, x)
    with view.withholding(BOB, "list"):
        assert view.refused(x, "unavailable")["nodes"] == [BOB]


@pytest.mark.spec("X46", "X55")
def test_two_silent_nodes_cost_one_timeout_and_are_both_named(view, x):
    with view.stopped(BOB), view.silenced(CY):
        begun = time.monotonic()
        error = view.refused(x, "unavailable")
        took_s = time.monotonic() - begun
    assert error["nodes"] == [BOB, CY]
    assert error["detail"].count("no answer within 5") == 2
    assert TIMEOUT_S <= took_s < 2 * TIMEOUT_S


@pytest.mark.spec("X47", "X57")
@pytest.mark.parametrize(
    ("at_bob", "at_cy"), [(View.live, View.live), (View.live, View.parked), (View.parked, View.parked)]
)
def test_an_id_that_two_other_users_list_is_ambiguous(view, x, at_bob, at_cy):
    at_bob(view, BOB, x)
    at_cy(view, CY, x)
    assert view.candidates(x) == [f"{x}@{BOB}", f"{x}@{CY}"]


@pytest.mark.spec("X45", "X58")
@pytest.mark.parametrize("node", [BOB, CY])
def test_another_users_live_session_wins_over_its_parked_one(view, x, node):
    view.parked(node, x, "antigravity")
    session = view.live(node, x)
    assert view.sent(x) == ("delivered", f"{x}@{node}")
    assert [line["sotbus"]["id"] for line in session.mail()] == [view.result["id"]]


@pytest.mark.spec("X58")
def test_a_second_live_session_of_an_id_on_another_users_node_is_a_fork_and_not_a_second_match(view, x):
    """So one other user never has two live matches: that would take two nodes that count as one user."""
    first, second = view.live(BOB, x, "claude"), view.live(BOB, x, "antigravity")
    assert view.sent(x) == ("delivered", f"{x}@{BOB}")
    assert (second.id, len(first.mail()), second.mail()) == (f"{x}~2", 1, [])


@pytest.mark.spec("X58")
@pytest.mark.parametrize("harnesses", [("claude",), ("claude", "antigravity")], ids="+".join)
def test_an_id_that_is_only_parked_for_another_user_is_queued_once(view, x, harnesses):
    for harness in harnesses:
        view.parked(CY, x, harness)
    assert view.sent(x) == ("queued", f"{x}@{CY}")


def test_an_id_that_no_node_lists_is_not_found(view, x):
    assert x in view.refused(x, "not_found")["detail"]


def test_an_id_of_which_only_forks_are_live_is_ambiguous_and_lists_them(view, x):
    for node in (BOB, CY):
        original = view.live(node, x)
        view.live(node, x)
        original.end()
    assert view.candidates(x) == [f"{x}~2@{BOB}", f"{x}~2@{CY}"]


def test_a_refusal_by_the_chosen_node_is_not_retried_on_another(view, x):
    view.live(LAB, x)
    view.parked(NAS, x)
    with view.withholding(LAB, "send"):
        assert view.refused(x, "op_denied")["detail"].startswith(LAB)


@pytest.mark.spec("X45")
def test_a_node_that_only_dials_out_resolves_over_the_node_that_it_dials(view, x):
    view.live(DESK, x)
    assert view.sent(x, view.labelled(CY, "caller")) == ("delivered", f"{x}@{DESK}")


def test_a_disconnected_node_that_only_dials_out_is_certainly_unavailable_and_nothing_waits_for_it(view, x):
    session = view.live(CY, x)
    with view.down(CY):
        assert CY in view.refused(session.address, "unavailable")["detail"]
    view.sent(session.address)
    assert [line["sotbus"]["id"] for line in session.mail()] == [view.result["id"]]


# ---- names


@pytest.mark.spec("X55", "X56")
@pytest.mark.parametrize("failed", [LAB, CY])
def test_a_node_that_is_down_blocks_the_name_of_a_local_service_until_its_node_is_named(view, name, failed):
    view.service(DESK, name)
    with view.down(failed):
        error = view.refused(name, "unavailable")
        assert (error["nodes"], error["hint"]) == ([failed], f"add the node: {name}@{DESK}")
        assert view.sent(f"{name}@{DESK}") == ("delivered", f"{name}@{DESK}")


@pytest.mark.spec("X55")
def test_a_node_that_withholds_its_list_blocks_the_name_of_a_local_service(view, name):
    view.service(DESK, name)
    with view.withholding(BOB, "list"):
        assert view.refused(name, "unavailable")["nodes"] == [BOB]


@pytest.mark.spec("X59")
@pytest.mark.parametrize("node", [DESK, CY])
def test_the_only_service_of_a_name_wins_over_all_labels(view, name, node):
    for other in (DESK, LAB, BOB):
        view.labelled(other, name)
    view.service(node, name)
    assert view.sent(name) == ("delivered", f"{name}@{node}")


@pytest.mark.spec("X60", "X61")
def test_services_of_one_name_are_ambiguous_even_if_one_is_local(view, name):
    for node in (DESK, LAB, CY):
        view.service(node, name)
    view.labelled(BOB, name)
    assert view.candidates(name) == [f"{name}@{node}" for node in (DESK, LAB, CY)]


@pytest.mark.spec("X60")
def test_the_only_live_session_with_a_label_gets_the_mail(view, name, x):
    ended = view.sites[DESK].agent(label=name, conversation=x)
    ended.end()
    session = view.labelled(BOB, name)
    assert view.sent(name) == ("delivered", session.address)


@pytest.mark.spec("X60", "X61")
def test_sessions_with_one_label_are_ambiguous_even_if_one_is_local(view, name):
    sessions = [view.labelled(node, name) for node in (DESK, BOB, BOB, CY)]
    assert view.candidates(name) == sorted(one.address for one in sessions)


def test_a_name_that_no_node_lists_is_not_found(view, name):
    assert name in view.refused(name, "not_found")["detail"]


# ---- the location cache


@pytest.fixture
def cached(view, x):
    """A live session on bob.tower, whose location the sender's node has cached."""
    session = view.live(BOB, x)
    assert view.sent(x) == ("delivered", session.address)
    return session


@pytest.mark.spec("X62", "X63")
def test_a_cached_id_in_any_case_does_not_see_a_second_live_session(view, x, cached):
    view.live(CY, x)
    assert view.sent(x) == view.sent(x.upper()) == ("delivered", cached.address)


@pytest.mark.spec("X63")
def test_a_cached_id_is_not_blocked_by_a_node_that_is_down(view, x, cached):
    with view.down(CY):
        assert view.sent(x) == ("delivered", cached.address)


def test_a_fork_does_not_share_the_cached_location_of_its_original(view, x, cached):
    view.live(CY, x)
    fork = view.live(CY, x)
    assert view.sent(f"{x}~2") == ("delivered", fork.address)


@pytest.mark.spec("X62")
def test_a_name_is_not_cached(view, name):
    view.service(BOB, name)
    view.sent(name)
    view.service(CY, name)
    assert view.candidates(name) == [f"{name}@{BOB}", f"{name}@{CY}"]


@pytest.mark.spec("X62")
def test_a_send_to_an_explicit_node_is_not_cached(view, x):
    view.sent(view.live(BOB, x).address)
    view.live(CY, x)
    assert view.candidates(x) == [f"{x}@{BOB}", f"{x}@{CY}"]


@pytest.mark.spec("X62")
def test_a_parked_destination_is_not_cached(view, x):
    view.parked(BOB, x)
    assert view.sent(x) == ("queued", f"{x}@{BOB}")
    view.live(BOB, x)
    view.live(CY, x)
    assert view.candidates(x) == [f"{x}@{BOB}", f"{x}@{CY}"]


@pytest.mark.spec("X62")
def test_a_local_destination_is_not_cached(view, x):
    view.live(DESK, x)
    view.sent(x)
    view.live(LAB, x)
    assert view.candidates(x) == [f"{x}@{DESK}", f"{x}@{LAB}"]


@pytest.mark.spec("X62")
def test_a_refused_send_is_not_cached(view, x):
    view.live(BOB, x)
    with view.withholding(BOB, "send"):
        view.refused(x, "op_denied")
    view.live(CY, x)
    assert view.candidates(x) == [f"{x}@{BOB}", f"{x}@{CY}"]


@pytest.mark.spec("X63", "X64")
def test_a_conversation_that_has_moved_is_found_and_cached_again(view, x, cached):
    cached.end()
    view.live(LAB, x)
    assert view.sent(x) == ("delivered", f"{x}@{LAB}")
    view.live(NAS, x)
    assert view.sent(x) == ("delivered", f"{x}@{LAB}")


@pytest.mark.spec("X64")
def test_a_cached_session_that_is_now_parked_is_queued_for_and_not_refused(view, x, cached):
    cached.end()
    assert view.sent(x) == ("queued", cached.address)


@pytest.mark.spec("X64")
def test_a_cached_session_that_is_gone_is_looked_up_again(view, x):
    session = view.live(BOB, x, "pi")
    view.sent(x)
    session.end()
    view.live(CY, x)
    assert view.sent(x) == ("delivered", f"{x}@{CY}")


@pytest.mark.spec("X64")
def test_a_cached_node_that_is_down_is_replaced_by_a_new_lookup(view, x, cached):
    view.live(LAB, x)
    with view.down(BOB):
        assert view.sent(x) == ("delivered", f"{x}@{LAB}")


@pytest.mark.spec("X64")
def test_a_cached_node_that_no_longer_grants_send_is_replaced_by_a_new_lookup(view, x, cached):
    view.live(LAB, x)
    with view.withholding(BOB, "send"):
        assert view.sent(x) == ("delivered", f"{x}@{LAB}")


def test_reading_the_peers_file_again_empties_the_cache(view, x, cached):
    view.live(CY, x)
    view.desk.trust(view.sites[BOB], nickname="bobs", view=True)
    assert view.candidates(x) == [f"{x}@{BOB}", f"{x}@{CY}"]


@pytest.mark.spec("X64")
def test_a_cached_send_without_a_response_is_reported_as_unknown_and_evicted_but_not_sent_elsewhere(view, x, cached):
    view.live(LAB, x)
    with view.silenced(BOB):
        assert view.sender.send(x, f"unanswered {x}").get("outcome_unknown") is True
    assert view.filed(f"unanswered {x}") == [BOB]
    assert view.sent(x) == ("delivered", f"{x}@{LAB}")
