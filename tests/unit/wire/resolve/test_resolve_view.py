"""The decision over the view, node selectors, and their agreement with the local resolver."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sotbus.errors import SotbusError
from sotbus.plugin.defaults import harnesses
from sotbus.wire.address import Instance, Name, Subagent, parse
from sotbus.wire.resolve.directory import Claim, Directory, RegisteredSession, ServiceStatus
from sotbus.wire.resolve.local import ResolvedTarget, claims_on, resolve
from sotbus.wire.resolve.nodes import KnownNode, may_select, select
from sotbus.wire.resolve.view import OWN_USER, NodeClaims, claim_address, decide, decide_beyond, decide_own

U = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"
V = "018f6d2a-77c1-7b3e-9d40-5a1c2b3d4e5f"
HERE = "ann.m"
USERS = {HERE: OWN_USER, "ann.a": OWN_USER, "ann.z": OWN_USER, "bob.a": "bob", "bob.b": "bob", "cy.a": "cy"}

LISTED = {
    "live": Claim("instance", Instance(U), "", True),
    "parked": Claim("instance", Instance(U), "", False, True),
    "fork": Claim("instance", Instance(U, 2), "", True),
    "service": Claim("service", Name("guard"), "", True),
    "down service": Claim("service", Name("Guard"), "", False),
    "handle": Claim("handle", Name("guard"), "", True),
    "parked handle": Claim("handle", Name("guard"), "", False, True),
    "ended handle": Claim("handle", Name("guard"), "", False),
    "label": Claim("instance", Instance(V), "", True, label="guard"),
    "parked label": Claim("instance", Instance(V), "", False, True, label="guard"),
    "label like the ID": Claim("instance", Instance(V), "", True, label=U),
    "handle like the ID": Claim("handle", Name(U), "", True),
}


def answers(view):
    """`view` has for some nodes what they list, or ``failed``."""
    return [
        NodeClaims(node, user, failure="down")
        if view.get(node) == "failed"
        else NodeClaims(node, user, [LISTED[one]._replace(node=node) for one in view.get(node, "").split(", ") if one])
        for node, user in USERS.items()
    ]


def outcome(to, view):
    wanted = parse(to).recipient
    found = decide(wanted, HERE, answers(view)).outcome
    if isinstance(found, Claim):
        return f"{claim_address(found, wanted)}{'' if found.live else ' not live'}"
    return " ".join([found.code, *getattr(found, "candidates", ()), *getattr(found, "nodes", ())])


def row(statements, to, view, expected):
    return pytest.param(to, view, expected, marks=pytest.mark.spec(*statements.split()), id=f"{to[:5]} {view}")


@pytest.mark.parametrize(
    ("to", "view", "expected"),
    [
        row("X50 X51 X54", U, {"ann.a": "live", "bob.a": "live", "cy.a": "failed"}, f"{U}@ann.a"),
        row("X51", U, {HERE: "parked", "ann.z": "live"}, f"{U}@ann.z"),
        row("X52", U, {HERE: "live", "ann.a": "live", "bob.a": "failed"}, f"ambiguous {U}@ann.a {U}@ann.m"),
        row("X53 X54", U, {"ann.z": "parked", "bob.a": "live"}, f"{U}@ann.z not live"),
        row("X53", U, {"ann.a": "parked", HERE: "parked"}, f"{U}@ann.m not live"),
        row("X53", U, {"ann.z": "parked", "ann.a": "parked"}, f"{U}@ann.a not live"),
        row("X50", U, {"ann.a": "parked", "ann.z": "failed"}, f"{U}@ann.a not live"),
        row("X55", U, {"ann.a": "failed", "bob.a": "live"}, "unavailable ann.a"),
        row("X55", U, {"bob.a": "live", "bob.b": "failed", "cy.a": "failed"}, "unavailable bob.b cy.a"),
        row("X57", U, {"bob.a": "live", "bob.b": "parked", "cy.a": "parked"}, f"ambiguous {U}@bob.a {U}@cy.a"),
        row("X58", U, {"bob.a": "parked", "bob.b": "live"}, f"{U}@bob.b"),
        row("X58", U, {"bob.a": "live", "bob.b": "live"}, f"ambiguous {U}@bob.a {U}@bob.b"),
        row("X58", U, {"bob.a": "parked", "bob.b": "parked"}, f"{U}@bob.a not live"),
        row("X55", U, {}, "not_found"),
        row("X48", U, {"bob.a": "fork", "cy.a": "fork"}, f"ambiguous {U}~2@bob.a {U}~2@cy.a"),
        row("X48", U, {"bob.a": "fork", "cy.a": "live"}, f"{U}@cy.a"),
        row("X48", f"{U}~2", {HERE: "live", "bob.a": "fork"}, f"{U}~2@bob.a"),
        row("X48 X49", U, {"bob.a": "label like the ID, handle like the ID"}, "not_found"),
        row("X49", "guard", {"bob.a": "live"}, "not_found"),
        row("X50", f"{U}/child", {"ann.a": "live", "bob.a": "live"}, f"{U}/child@ann.a"),
        row("X50", f"{U}/child", {"ann.a": "fork"}, f"ambiguous {U}~2/child@ann.a"),
        row("X55", "guard", {HERE: "service", "cy.a": "failed"}, "unavailable cy.a"),
        row("X55", "guard", {HERE: "service", "bob.a": "service", "ann.a": "failed"}, "unavailable ann.a"),
        row("X59", "guard", {HERE: "label, handle", "bob.a": "service"}, "guard@bob.a"),
        row("X59", "guard", {HERE: "label", "bob.a": "down service"}, "Guard@bob.a not live"),
        row("X60 X61", "guard", {HERE: "service", "bob.a": "service"}, "ambiguous guard@ann.m guard@bob.a"),
        row("X60", "guard", {HERE: "service", "bob.a": "down service"}, "ambiguous guard@ann.m Guard@bob.a"),
        row("X60", "guard", {HERE: "label, parked handle", "bob.a": "handle"}, "guard@bob.a"),
        row("X60", "guard", {HERE: "label", "bob.a": "ended handle"}, "guard@bob.a not live"),
        row("X60", "guard", {HERE: "parked label", "bob.a": "label"}, f"{V}@bob.a"),
        row("X61", "guard", {HERE: "label", "cy.a": "label"}, f"ambiguous {V}@ann.m {V}@cy.a"),
        row("X60", "guard", {}, "not_found"),
    ],
)
def test_decision_table(to, view, expected):
    assert outcome(to, view) == expected


def test_a_service_beyond_the_view_keeps_a_handle_there_from_being_chosen():
    def choose(beyond):
        return decide_beyond(Name("guard"), HERE, answers({}), answers(beyond)).outcome

    assert choose({"ann.a": "handle"}).node == "ann.a"
    refused = choose({"ann.a": "handle", "ann.z": "service"})
    assert (refused.code, "guard@ann.z" in refused.hint) == ("not_found", True)


def test_a_match_on_an_own_node_decides_alone_and_reports_failed_own_nodes():
    own = [one for one in answers({"ann.a": "live", "ann.z": "failed"}) if one.user == OWN_USER]
    assert decide_own(Instance(U), HERE, own).unreachable == ("ann.z",)
    assert decide_own(Name("guard"), HERE, answers({HERE: "service"})) is None


@pytest.mark.spec("X56")
def test_unavailable_offers_an_explicit_address():
    known = decide(Name("guard"), HERE, answers({"bob.a": "label", "cy.a": "failed"})).outcome
    unknown = decide(Name("guard"), HERE, answers({"cy.a": "failed"})).outcome
    assert str(known).startswith("cannot query cy.a (down)")
    assert (known.hint, unknown.hint.split()[1]) == (f"add the node: {V}@bob.a", "guard@cy.a")


def test_no_address_is_offered_on_a_node_that_was_last_seen_without_the_name():
    without, never_listed = (
        NodeClaims("ann.a", OWN_USER, failure="down", had=False),
        NodeClaims("ann.b", OWN_USER, (), "down"),
    )
    assert decide(Name("guard"), HERE, [without]).outcome.hint == ""
    assert decide(Name("guard"), HERE, [without, never_listed]).outcome.hint.startswith("use guard@ann.b ")


targets = st.sampled_from([U, f"{U}~2", f"{U}/child", "guard"])
listings = st.just("failed") | st.sets(st.sampled_from(sorted(LISTED)), max_size=2).map(
    lambda names: ", ".join(sorted(names))
)
views = st.dictionaries(st.sampled_from(sorted(USERS)), listings, max_size=4)


@given(targets, views, st.sampled_from(["bob.a", "bob.b", "cy.a"]))
def test_a_failure_of_another_users_node_never_changes_the_recipient_or_makes_one(to, view, failing):
    after = outcome(to, view | {failing: "failed"})
    assert after == outcome(to, view) or after.startswith("unavailable")


@given(targets, views)
def test_every_candidate_is_an_address_that_its_node_alone_resolves_to_itself(to, view):
    found = decide(parse(to).recipient, HERE, answers(view)).outcome
    for candidate in getattr(found, "candidates", ()):
        address = parse(candidate)
        listing = next(one for one in answers(view) if one.node == address.node)
        recipient = address.recipient
        wanted = recipient.parent if isinstance(recipient, Subagent) else recipient
        assert str(address) == candidate
        assert wanted in [claim.recipient for claim in listing.claims]


sessions = st.builds(
    RegisteredSession,
    st.sampled_from([Instance(U), Instance(U, 2), Instance(V)]),
    st.sampled_from(["claude", "pi"]),
    st.sampled_from([None, "guard"]),
)


@given(
    st.sampled_from([Instance(U), Instance(U, 2), Name("guard")]),
    st.dictionaries(sessions, st.booleans(), max_size=4),
    st.sampled_from([{}, {"guard": ServiceStatus("guard", True)}, {"guard": ServiceStatus("guard", False)}]),
    st.sampled_from(
        [{}, *({"guard": Claim("handle", Name("guard"), HERE, *state)} for state in ((True,), (False,), (False, True)))]
    ),
)
def test_a_view_of_one_node_agrees_with_the_local_resolver(wanted, running, services, handles):
    by_uuid = {uuid: [one for one in running if one.instance.uuid == uuid] for uuid in (U, V)}
    labels = {"guard": [one for one in running if one.label]}
    directory = Directory(HERE, running.get, by_uuid, labels, services, handles, parkable=harnesses.parkable())
    local = resolve(wanted, directory).outcome
    viewed = decide(wanted, HERE, [NodeClaims(HERE, OWN_USER, claims_on(wanted, directory))]).outcome
    if isinstance(local, ResolvedTarget):
        assert (claim_address(viewed, wanted), viewed.live) == (local.address, not local.waits)
    else:
        assert isinstance(viewed, SotbusError) or not (viewed.live or viewed.parked)
        assert set(getattr(viewed, "candidates", ())) == set(getattr(local, "candidates", ()))


NODES = [KnownNode("ann", "lab"), KnownNode("bob.smith", "lab", "bob"), KnownNode("cy", "gpu.example", "lab2")]


@pytest.mark.spec("X33", "X34")
@pytest.mark.parametrize(
    ("selector", "expected"),
    [
        ("ann.LAB", ["ann.lab"]),
        ("Ann.lab", []),
        ("BOB", ["bob.smith.lab"]),
        ("lab", ["ann.lab", "bob.smith.lab"]),
        ("smith.lab", []),
        ("gpu.example", ["cy.gpu.example"]),
        ("example", []),
    ],
)
def test_a_selector_is_a_name_a_nickname_or_a_whole_host(selector, expected):
    assert select(selector, NODES) == expected


@pytest.mark.spec("X34")
def test_a_nickname_comes_before_a_host():
    assert select("lab", [*NODES, KnownNode("di", "far", "lab")]) == ["di.far"]


@pytest.mark.parametrize(("selector", "expected"), [("ann.biolab", True), ("BIOLAB", True), ("lab", False)])
def test_a_selector_can_mean_an_unknown_node_only_by_whole_parts_of_its_name(selector, expected):
    assert may_select(selector, "ann.biolab") is expected
