"""The instances of a node: IDs, forks, labels, who lives, and what is remembered."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest
from support.instances import Node, U

from sotbus.machine.processes import ProcessId
from sotbus.protocols import HarnessSession
from sotbus.state.sessions.directory import LocalRecipients, session_label
from sotbus.state.sessions.services import ServiceTable
from sotbus.state.sessions.subagents import Children
from sotbus.wire.address import Instance

pytestmark = pytest.mark.quick


DAY = 86_400.0


@pytest.mark.never_rerun
@pytest.mark.spec("X3")
def test_a_live_conversation_is_forked_and_no_number_is_given_twice(instance_node: Node) -> None:
    first, second = instance_node.join(), instance_node.join(U.upper())
    assert (str(first.instance), str(second.instance)) == (U, f"{U}~2")
    assert second.process is not None
    instance_node.end(second.process)
    instance_node.restart()
    third = instance_node.join()
    assert str(third.instance) == f"{U}~3"
    assert first.process is not None
    instance_node.end(first.process)
    assert instance_node.join().instance == Instance(U)  # free again, while a fork lives
    assert instance_node.instances.is_live(third)


def test_a_process_that_registers_again_is_the_same_session(instance_node: Node) -> None:
    first = instance_node.join(label="one")
    again = instance_node.join(process=first.process, cwd="/srv")
    assert (again.instance, again.label, again.cwd) == (first.instance, "one", "/srv")
    assert instance_node.join(process=first.process, label="").label is None


def test_a_process_that_goes_on_with_another_conversation_parks_the_first(instance_node: Node) -> None:
    first = instance_node.join()
    second = instance_node.join("018f6d2a-77c1-7b3e-9d40-5a1c2b3d4e5f", process=first.process)
    [parked] = instance_node.instances.sessions[U]
    assert not instance_node.instances.is_live(parked)
    assert instance_node.instances.is_live(second)


def test_a_non_uuid_conversation_gets_a_permanent_uuid(instance_node: Node) -> None:
    first = instance_node.join("ses_41", "opencode")
    assert first.process is not None
    instance_node.end(first.process)
    instance_node.restart()
    again = instance_node.join("ses_41", "opencode")
    assert (again.instance, again.native) == (first.instance, "ses_41")
    assert instance_node.join("ses_41", "hermes").instance != first.instance


def test_a_native_conversation_id_survives_a_registration_that_omits_it(instance_node: Node) -> None:
    first = instance_node.join("ses_41", "opencode")
    fork = instance_node.join("ses_41", "opencode")
    instance_node.join("", "opencode", process=first.process, label="design")
    instance_node.join(first.instance.uuid, "opencode", process=first.process)
    instance_node.end(fork.process)  # type: ignore[arg-type]
    instance_node.clock.now += 91 * DAY
    assert instance_node.instances.forget() == 1
    assert instance_node.join("ses_41", "opencode", process=first.process).instance == first.instance
    instance_node.join("", "opencode", process=first.process)
    instance_node.restart()
    assert instance_node.join("ses_41", "opencode", process=first.process).instance == first.instance


def test_a_conversation_that_lives_in_another_harness_is_forked(instance_node: Node) -> None:
    instance_node.join()
    assert instance_node.join(harness="pi").instance == Instance(U, 2)


def test_a_session_without_a_conversation_keeps_its_id_for_as_long_as_its_process(instance_node: Node) -> None:
    first = instance_node.join("", "")
    assert instance_node.join("", "", process=first.process).instance == first.instance
    assert instance_node.join("", "").instance != first.instance


def test_the_label_defaults_to_the_handle_while_the_session_holds_it(instance_node: Node) -> None:
    joined = instance_node.join(handle="api-vm")
    assert session_label(joined, {"api-vm": {"instance": U}}) == "api-vm"
    assert session_label(joined, {"api-vm": {"instance": f"{U}~2"}}) == ""
    assert session_label(joined, {}) == ""
    joined = instance_node.join(process=joined.process, label='the "API"')
    assert session_label(joined, {"api-vm": {"instance": U}}) == "the API"
    assert session_label(joined, {}) == "the API"
    assert set(instance_node.instances.labels) == {"the API"}


def test_a_handle_cannot_imitate_more_than_a_label_can(instance_node: Node) -> None:
    assert instance_node.join(handle=f"one · {U}@alice.vm").handle == ""
    assert instance_node.join(handle="a\nb").handle == "ab"


@pytest.mark.never_rerun
@pytest.mark.parametrize("harnesses", [("claude", "codex"), ("codex", "claude")])
def test_an_id_that_is_parked_in_one_harness_and_live_in_another_is_listed_once(
    instance_node: Node, harnesses: tuple[str, str]
) -> None:
    first = instance_node.join(harness=harnesses[0], label="before")
    assert first.process is not None
    instance_node.end(first.process)
    second = instance_node.join(harness=harnesses[1], label="now")
    services = ServiceTable(instance_node.processes, instance_node.store, instance_node.clock)
    children = Children(instance_node.instances, instance_node.store, instance_node.clock)
    recipients = LocalRecipients("alice", "vm", instance_node.instances, services, children)

    def listed() -> list[tuple[str, str, bool]]:
        return [(one.address, one.label, one.live) for one in recipients.listed({}, lambda *_: False)]

    assert listed() == [(f"{U}@alice.vm", "now", True)]
    assert second.process is not None
    instance_node.end(second.process)
    assert listed() == [(f"{U}@alice.vm", "now", False)]
    instance_node.join(harness=harnesses[0], label="again")
    assert listed() == [(f"{U}@alice.vm", "again", True)]


def test_working_sessions_are_listed_as_busy_by_process_and_conversation(instance_node: Node) -> None:
    known = instance_node.join(harness="claude")
    assert known.process is not None
    pid = known.process.pid
    shown = [HarnessSession(U, pid + 1, "7", busy=False), HarnessSession(U.upper(), pid, "7", busy=True)]
    shown += [HarnessSession("unregistered", pid, "7", busy=True)]
    services = ServiceTable(instance_node.processes, instance_node.store, instance_node.clock)
    children = Children(instance_node.instances, instance_node.store, instance_node.clock)
    recipients = LocalRecipients("alice", "vm", instance_node.instances, services, children, lambda: shown)
    entry = {"host": "vm", "pid": pid, "start": known.process.start, "instance": U}
    agents = {"api": entry, "far": entry | {"host": "far", "instance": "x"}}
    listed = {one.address: one.busy for one in recipients.listed(agents, lambda *_: True)}
    assert listed == {"api@alice.vm": True, "far@alice.vm": None, f"{U}@alice.vm": True}


def test_conversations_of_one_process_live_until_parked_or_it_ends(instance_node: Node) -> None:
    process = instance_node.process()
    one = instance_node.join(harness="codex", process=process, shared=True)
    other = instance_node.join("ses_2", "codex", process=process, shared=True)
    assert instance_node.instances.is_live(one)
    assert instance_node.instances.is_live(other)
    instance_node.clock.now += 86_400
    instance_node.instances.park(other)
    (other,) = instance_node.instances.sessions[other.instance.uuid]
    assert instance_node.instances.is_live(one)
    assert not instance_node.instances.is_live(other)
    instance_node.end(process)
    assert not instance_node.instances.is_live(one)


def test_liveness_is_checked_each_time(instance_node: Node) -> None:
    joined = instance_node.join()
    assert instance_node.instances.is_live(joined)
    assert joined.process is not None
    instance_node.end(joined.process)
    assert not instance_node.instances.is_live(joined)


def test_old_sessions_are_forgotten_but_their_fork_numbers_stay(instance_node: Node) -> None:
    plain, fork = instance_node.join(), instance_node.join()
    for one in (plain, fork):
        assert one.process is not None
    instance_node.end(fork.process)  # type: ignore[arg-type]
    instance_node.clock.now += 91 * DAY
    assert instance_node.instances.forget() == 1
    instance_node.restart()
    assert [one.instance for one in instance_node.instances] == [plain.instance]
    assert instance_node.join().instance == Instance(U, 3)


@pytest.mark.slow
def test_ten_thousand_are_forgotten_in_one_change_of_the_store(
    instance_node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    one = instance_node.join()
    instance_node.end(one.process)  # type: ignore[arg-type]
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
    instance_node.instances._save(others)
    instance_node.clock.now += 91 * DAY
    changes: list[object] = []
    change = instance_node.store.change

    def counted(work: Callable[..., object]) -> object:
        changes.append(work)
        return change(work)

    monkeypatch.setattr(instance_node.store, "change", counted)
    assert instance_node.instances.forget() == 10_001
    assert len(changes) == 1


@pytest.mark.parametrize("ended", ["closed", "released"])
def test_ended_sessions_are_recorded_as_ended(instance_node: Node, ended: str) -> None:
    instance_node.instances.release(instance_node.join(harness="opencode"), ended)
    instance_node.restart()
    [known] = instance_node.instances
    assert known.ended == ended
    assert not instance_node.instances.is_live(known)


def test_a_store_that_fails_changes_nothing(instance_node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_: Callable[..., object]) -> None:
        raise OSError("no disk")

    monkeypatch.setattr(instance_node.store, "change", fail)
    with pytest.raises(OSError, match="no disk"):
        instance_node.join()
    assert list(instance_node.instances) == []


def test_a_reused_pid_belongs_to_no_session(instance_node: Node) -> None:
    now = instance_node.process()
    joined = instance_node.join(process=ProcessId(now.pid, now.start - 1, now.pidns, now.boot))
    assert not instance_node.instances.is_live(joined)
    assert instance_node.instances.run_by(now) == ()
    assert instance_node.join(process=now).instance == joined.instance, "the plain ID is free"
