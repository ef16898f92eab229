"""Local resolution: the decision table of the rules, row by row, and what holds whoever is there."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sotbus.errors import SotbusError
from sotbus.plugin.defaults import harnesses
from sotbus.wire.address import Instance, Name, Subagent, parse
from sotbus.wire.resolve.directory import Child, Claim, Directory, RegisteredSession, ServiceStatus
from sotbus.wire.resolve.errors import Ambiguous
from sotbus.wire.resolve.local import ResolvedTarget, resolve

U, V = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90", "018f6d2a-77c1-7b3e-9d40-5a1c2b3d4e5f"
X, X2, X3 = Instance(U), Instance(U, 2), Instance(U, 3)
NODE = "alice.ws"


def handle_claim(name: str, live: bool, parked: bool = False) -> Claim:
    return Claim("handle", Name(name), NODE, live, parked)


def directory(
    *sessions: RegisteredSession,
    live: Collection[Instance] = (),
    services: Iterable[ServiceStatus] = (),
    handles: Iterable[Claim] = (),
    children: Iterable[Child] = (),
) -> Directory:
    """A node where those sessions were seen, of which ``live`` run now."""
    by_uuid, by_label, by_parent = defaultdict(list), defaultdict(list), defaultdict(list)
    for session in sessions:
        by_uuid[session.instance.uuid].append(session)
        if session.label is not None:
            by_label[session.label].append(session)
    for child in children:
        by_parent[child.parent].append(child)
    return Directory(
        NODE,
        lambda session: session.instance in live,
        by_uuid,
        by_label,
        {service.name.lower(): service for service in services},
        {str(handle.recipient): handle for handle in handles},
        by_parent,
        parkable=harnesses.parkable(),
    )


def came_to(text: str, node: Directory) -> str:
    """What a text resolves to, in one line: the recipient, ``(waits)``, ``for`` a subagent; or the error's code and
    candidates."""
    outcome = resolve(parse(text).recipient, node).outcome
    if isinstance(outcome, ResolvedTarget):
        waits = " (waits)" if outcome.waits else ""
        child = f" for {outcome.child.agent_id}" if outcome.child else ""
        return f"{outcome.kind} {outcome.address}{waits}{child}"
    return " ".join([outcome.code, *getattr(outcome, "candidates", ())])


def claude(instance: Instance, label: str | None = None) -> RegisteredSession:
    return RegisteredSession(instance, "claude", label)


PI = RegisteredSession(X, "pi")
CLOSED = RegisteredSession(X, "opencode", ended="closed")
BOUND = Child(X, "reviewer", "a1b2")
GUARD = ServiceStatus("Guard", up=True)

ROWS: list[tuple[str, str, Directory, str]] = [
    ("1", U, directory(claude(X), claude(X2), live=[X, X2]), f"instance {U}@{NODE}"),
    ("2", f"{U}~2", directory(claude(X), claude(X2), live=[X2]), f"instance {U}~2@{NODE}"),
    ("3, one fork", U, directory(claude(X), claude(X2), live=[X2]), f"ambiguous {U}~2@{NODE}"),
    ("3, two", U, directory(claude(X3), claude(X2), live=[X2, X3]), f"ambiguous {U}~2@{NODE} {U}~3@{NODE}"),
    ("4", U, directory(claude(X)), f"instance {U}@{NODE} (waits)"),
    ("4, Codex", U, directory(RegisteredSession(X, "codex")), f"instance {U}@{NODE} (waits)"),
    ("5", U, directory(PI), "gone"),
    ("6", U, directory(CLOSED), "gone"),
    ("7", f"{U}~2", directory(claude(X), claude(X2), live=[X]), "gone"),
    ("7, parked", f"{U}~2", directory(claude(X), claude(X2)), "gone"),
    ("8", f"{U}~4", directory(claude(X), live=[X]), "not_found"),
    ("9", V, directory(claude(X), live=[X]), "not_found"),
    (
        "10",
        f"{U}/reviewer",
        directory(claude(X), live=[X], children=[replace(BOUND, active=True)]),
        f"subagent {U}/reviewer@{NODE} (waits) for a1b2",
    ),
    ("11", f"{U}/a1b2", directory(claude(X), live=[X], children=[BOUND]), f"instance {U}@{NODE} for a1b2"),
    ("12", f"{U}/a1b2", directory(claude(X), children=[BOUND]), f"instance {U}@{NODE} (waits) for a1b2"),
    ("12, gone", f"{U}/a1b2", directory(PI, children=[BOUND]), "gone"),
    ("13", f"{U}/other", directory(claude(X), live=[X], children=[BOUND]), "not_found"),
    (
        "14",
        f"{U}/reviewer",
        directory(claude(X2), claude(X3), live=[X2, X3], children=[replace(BOUND, parent=X2)]),
        f"ambiguous {U}~2/reviewer@{NODE}",
    ),
    ("15", "guard", directory(claude(X, "guard"), live=[X], services=[GUARD]), f"service Guard@{NODE}"),
    (
        "16",
        "guard",
        directory(claude(X, "guard"), live=[X], services=[ServiceStatus("guard", up=False)]),
        "unavailable",
    ),
    ("17", "design", directory(claude(X, "design"), live=[X]), f"instance {U}@{NODE}"),
    (
        "18",
        "design",
        directory(claude(X, "design"), claude(X2, "design"), live=[X, X2]),
        f"ambiguous {U}@{NODE} {U}~2@{NODE}",
    ),
    ("19", "design", directory(claude(X, "design")), "not_found"),
    ("20", V, directory(claude(X, V), live=[X]), "not_found"),
    ("21", U, directory(claude(X), RegisteredSession(X, "codex"), live=[X]), f"ambiguous {U}@{NODE}"),
    ("25", "me", directory(claude(X, "me"), claude(X2, "me"), live=[X, X2]), f"ambiguous {U}@{NODE} {U}~2@{NODE}"),
    (
        "handle",
        "api",
        directory(claude(X, "api"), live=[X], handles=[handle_claim("api", live=True)]),
        f"handle api@{NODE}",
    ),
    (
        "service that is down before handle",
        "guard",
        directory(services=[ServiceStatus("guard", up=False)], handles=[handle_claim("guard", live=True)]),
        "unavailable",
    ),
    (
        "handle, parked",
        "api",
        directory(handles=[handle_claim("api", False, parked=True)]),
        f"handle api@{NODE} (waits)",
    ),
    (
        "handle, gone",
        "api",
        directory(claude(X, "api"), live=[X], handles=[handle_claim("api", live=False)]),
        "no_live_session",
    ),
    (
        "service before handle",
        "api",
        directory(handles=[handle_claim("api", live=True)], services=[ServiceStatus("api", up=True)]),
        f"service api@{NODE}",
    ),
]


@pytest.mark.spec("X18", "X19", "X20", "X21", "X22", "X23", "X24", "X25", "X27", "X28", "X29", "X30", "X31", "X32")
@pytest.mark.parametrize(("row", "text", "node", "expected"), ROWS, ids=[row for row, *_ in ROWS])
def test_row(row: str, text: str, node: Directory, expected: str) -> None:
    assert came_to(text, node) == expected


def test_a_subagent_id_outranks_another_subagents_name() -> None:
    """A subagent may choose the name that is another one's ID."""
    node = directory(claude(X), live=[X], children=[Child(X, "b2", "a1"), Child(X, "c", "b2")])
    outcome = resolve(Subagent(X, "b2"), node).destination()
    assert outcome.child is not None
    assert outcome.child.name == "c"


def test_two_subagents_of_one_name_are_told_apart_by_their_ids() -> None:
    node = directory(claude(X), live=[X], children=[Child(X, "r", "a1"), Child(X, "r", "a2")])
    assert came_to(f"{U}/r", node) == f"ambiguous {U}/a1@{NODE} {U}/a2@{NODE}"


def test_each_step_is_noted_with_what_it_found() -> None:
    found = resolve(Name("design"), directory(claude(X, "design"), live=[X]))
    assert found.steps == [("service", "none"), ("handle", "none"), ("label", "one live session")]


INSTANCES = st.builds(Instance, st.sampled_from([U, V]), st.integers(1, 3))
LABELS = st.sampled_from(["guard", "api", "design", U, V, f"{U}~2", None])


@st.composite
def directories(draw: st.DrawFn) -> Directory:
    instances = draw(st.lists(INSTANCES, unique=True, max_size=6))
    harnesses = st.sampled_from(["claude", "codex", "pi"])
    names = st.sampled_from(["guard", "api", "other"])
    return directory(
        *(RegisteredSession(one, draw(harnesses), draw(LABELS)) for one in instances),
        live=draw(st.sets(st.sampled_from(instances))) if instances else (),
        services=draw(
            st.lists(st.builds(ServiceStatus, names, st.booleans()), unique_by=lambda one: one.name, max_size=2)
        ),
        handles=draw(
            st.lists(
                st.builds(handle_claim, names, st.booleans(), st.booleans()),
                unique_by=lambda one: one.recipient,
                max_size=2,
            )
        ),
    )


def is_for(address: object, wanted: object) -> bool:
    return str(address) == f"{wanted}@{NODE}"


@given(directories(), INSTANCES)
def test_an_id_never_reaches_another_one(node: Directory, wanted: Instance) -> None:
    outcome = resolve(wanted, node).outcome
    assert isinstance(outcome, SotbusError) or is_for(outcome.address, wanted)


@pytest.mark.slow
@pytest.mark.spec("X26")
@given(directories(), st.sampled_from(["guard", "api", "other"]), INSTANCES)
def test_no_label_changes_where_a_service_or_a_handle_or_an_id_goes(
    node: Directory, name: str, newcomer: Instance
) -> None:
    """A newcomer takes the name of a service or a handle for its label."""
    session = RegisteredSession(replace(newcomer, fork=9), "claude", name)
    more = replace(node, labels={**node.labels, name: [*node.labels.get(name, ()), session]}, is_live=lambda _: True)
    before = replace(node, is_live=lambda _: True)
    for text in [U, V, f"{U}~2", *([name] if name in node.services or name in node.handles else [])]:
        assert came_to(text, more) == came_to(text, before)


@given(directories(), st.one_of(st.sampled_from(["guard", "api", "design", "other"]), INSTANCES.map(str)))
def test_each_candidate_can_be_sent_to_as_it_is(node: Directory, text: str) -> None:
    outcome = resolve(parse(text).recipient, node).outcome
    if isinstance(outcome, Ambiguous):
        assert outcome.candidates
        for candidate in outcome.candidates:
            assert is_for(resolve(parse(candidate).recipient, node).destination().address, parse(candidate).recipient)
