"""The instances of a node: IDs, forks, labels, who lives, and what is remembered."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest
from support.instances import Node, U, node

from sotbus.machine.processes import ProcessId
from sotbus.protocols import HarnessSession
from sotbus.state.sessions.directory import LocalRecipients, session_label
from sotbus.state.sessions.services import ServiceTable
from sotbus.state.sessions.subagents import Children
from sotbus.wire.address import Instance

pytestmark = pytest.mark.quick

__all__ = ["node"]


DAY = 86_400.0


@pytest.mark.never_rerun
@pytest.mark.spec("X3")
def test_a_live_conversation_is_forked_and_no_number_is_given_twice(node: Node) -> None:
    first, second = node.join(), node.join(U.upper())
    assert (str(first.instance), str(second.instance)) == (U, f"{U}~2")
    assert second.process is not None
    node.end(second.process)
    node.restart()
    third = node.join()
    assert str(third.instance) == f"{U}~3"
    assert first.process is not None
    node.end(first.process)
    assert node.join().instance == Instance(U)  # free again, while a fork lives
    assert node.instances.is_live(third)


def test_a_process_that_registers_again_is_the_same_session(node: Node) -> None:
    first = node.join(label="one")
    again = node.join(process=first.process, cwd="/srv")
    assert (again.instance, again.label, again.cwd) == (first.instance, "one", "/srv")
    assert node.join(process=first.process, label="").label is None


def test_a_process_that_goes_on_with_another_conversation_parks_the_first(node: Node) -> None:
    first = node.join()
    second = node.join("018f6d2a-77c1-7b3e-9d40-5a1c2b3d4e5f", process=first.process)
    [parked] = node.instances.sessions[U]
    assert not node.instances.is_live(parked)
    assert node.instances.is_live(second)


def test_a_non_uuid_conversation_gets_a_permanent_uuid(node: Node) -> None:
    first = node.join("ses_41", "opencode")
    assert first.process is not None
    node.end(first.process)
    node.restart()
    again = node.join("ses_41", "opencode")
    assert (again.instance, again.native) == (first.instance, "ses_41")
    assert node.join("ses_41", "hermes").instance != first.instance


def test_a_native_conversation_id_survives_a_registration_that_omits_it(node: Node) -> None:
    first = node.join("ses_41", "opencode")
    fork = node.join("ses_41", "opencode")
    node.join("", "opencode", process=first.process, label="design")
    node.join(first.instance.uuid, "opencode", process=first.process)
    node.end(fork.process)  # type: ignore[arg-type]
    node.clock.now += 91 * DAY
    assert node.instances.forget() == 1
    assert node.join("ses_41", "opencode", process=first.process).instance == first.instance
    node.join("", "opencode", process=first.process)
    node.restart()
    assert node.join("ses_41", "opencode", process=first.process).instance == first.instance


def test_a_conversation_that_lives_in_another_harness_is_forked(node: Node) -> None:
    node.join()
    assert node.join(harness="pi").instance == Instance(U, 2)


def test_a_session_without_a_conversation_keeps_its_id_for_as_long_as_its_process(node: Node) -> None:
    first = node.join("", "")
    assert node.join("", "", process=first.process).instance == first.instance
    assert node.join("", "").instance != first.instance


def test_the_label_defaults_to_the_handle_while_the_session_holds_it(node: Node) -> None:
    joined = node.join(handle="api-vm")
    assert session_label(joined, {"api-vm": {"instance": U}}) == "api-vm"
    assert session_label(joined, {"api-vm": {"instance": f"{U}~2"}}) == ""
    assert session_label(joined, {}) == ""
    joined = node.join(process=joined.process, label='the "API"')
    assert session_label(joined, {"api-vm": {"instance": U}}) == "the API"
    assert session_label(joined, {}) == "the API"
    assert set(node.instances.labels) == {"the API"}


def test_a_handle_cannot_imitate_more_than_a_label_can(node: Node) -> None:
    assert node.join(handle=f"one · {U}@alice.vm").handle == ""
    assert node.join(handle="a\nb").handle == "ab"


@pytest.mark.never_rerun
@pytest.mark.parametrize("harnesses", [("claude", "codex"), ("codex", "claude")])
def test_an_id_that_is_parked_in_one_harness_and_live_in_another_is_listed_once(
    node: Node, harnesses: tuple[str, str]
) -> None:
    first = node.join(harness=harnesses[0], label="before")
    assert first.process is not None
    node.end(first.process)
    second = node.join(harness=harnesses[1], label="now")
    services = ServiceTable(node.processes, node.store, node.clock)
    children = Children(node.instances, node.store, node.clock)
    recipients = LocalRecipients("alice", "vm", node.instances, services, children)

    def listed() -> list[tuple[str, str, bool]]:
        return [(one.address, one.label, one.live) for one in recipients.listed({}, lambda *_: False)]

    assert listed() == [(f"{U}@alice.vm", "now", True)]
    assert second.process is not None
    node.end(second.process)
    assert listed() == [(f"{U}@alice.vm", "now", False)]
    node.join(harness=harnesses[0], label="again")
    assert listed() == [(f"{U}@alice.vm", "again", True)]


def test_working_sessions_are_listed_as_busy_by_process_and_conversation(node: Node) -> None:
    known = node.join(harness="claude")
    assert known.process is not None
    pid = known.process.pid
    shown = [HarnessSession(U, pid + 1, "7", busy=False), HarnessSession(U.upper(), pid, "7", busy=True)]
    shown += [HarnessSession("unregistered", pid, "7", busy=True)]
    services = ServiceTable(node.processes, node.store, node.clock)
    children = Children(node.instances, node.store, node.clock)
    recipients = LocalRecipients("alice", "vm", node.instances, services, children, lambda: shown)
    entry = {"host": "vm", "pid": pid, "start": known.process.start, "instance": U}
    agents = {"api": entry, "far": entry | {"host": "far", "instance": "x"}}
    listed = {one.address: one.busy for one in recipients.listed(agents, lambda *_: True)}
    assert listed == {"api@alice.vm": True, "far@alice.vm": None, f"{U}@alice.vm": True}


def test_conversations_of_one_process_live_until_parked_or_it_ends(node: Node) -> None:
    process = node.process()
    one = node.join(harness="codex", process=process, shared=True)
    other = node.join("ses_2", "codex", process=process, shared=True)
    assert node.instances.is_live(one)
    assert node.instances.is_live(other)
    node.clock.now += 86_400
    node.instances.park(other)
    (other,) = node.instances.sessions[other.instance.uuid]
    assert node.instances.is_live(one)
    assert not node.instances.is_live(other)
    node.end(process)
    assert not node.instances.is_live(one)


def test_liveness_is_checked_each_time(node: Node) -> None:
    joined = node.join()
    assert node.instances.is_live(joined)
    assert joined.process is not None
    node.end(joined.process)
    assert not node.instances.is_live(joined)


def test_old_sessions_are_forgotten_but_their_fork_numbers_stay(node: Node) -> None:
    plain, fork = node.join(), node.join()
    for one in (plain, fork):
        assert one.process is not None
    node.end(fork.process)  # type: ignore[arg-type]
    node.clock.now += 91 * DAY
    assert node.instances.forget() == 1
    node.restart()
    assert [one.instance for one in node.instances] == [plain.instance]
    assert node.join().instance == Instance(U, 3)


@pytest.mark.slow
def test_ten_thousand_are_forgotten_in_one_change_of_the_store(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    one = node.join()
    node.end(one.process)  # type: ignore[arg-type]
    assert one.process is not None
    others = [
        replace(
            one,
            instance=Instance(f"{number:08x}{U[8:]}"),
            label=f"label-{number}",
            process=ProcessId(2**22 + number, *one.process[1:]),  # no process has it (PID_MAX_LIMIT)
        )
        for number in range(10_000)
    ]
    node.instances._save(others)
    node.clock.now += 91 * DAY
    changes: list[object] = []
    change = node.store.change

    def counted(work: Callable[..., object]) -> object:
        changes.append(work)
        return change(work)

    monkeypatch.setattr(node.store, "change", counted)
    assert node.instances.forget() == 10_001
    assert len(changes) == 1


@pytest.mark.parametrize("ended", ["closed", "released"])
def test_ended_sessions_are_recorded_as_ended(node: Node, ended: str) -> None:
    node.instances.release(node.join(harness="opencode"), ended)
    node.restart()
    [known] = node.instances
    assert known.ended == ended
    assert not node.instances.is_live(known)


def test_a_store_that_fails_changes_nothing(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_: Callable[..., object]) -> None:
        raise OSError("no disk")

    monkeypatch.setattr(node.store, "change", fail)
    with pytest.raises(OSError, match="no disk"):
        node.join()
    assert list(node.instances) == []


def test_a_reused_pid_belongs_to_no_session(node: Node) -> None:
    now = node.process()
    joined = node.join(process=ProcessId(now.pid, now.start - 1, now.pidns, now.boot))
    assert not node.instances.is_live(joined)
    assert node.instances.run_by(now) == ()
    assert node.join(process=now).instance == joined.instance, "the plain ID is free"
