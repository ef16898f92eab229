"""The Python API: buses of several sessions in this process, with other processes in their way."""

from __future__ import annotations

import asyncio
import json
import os
import re
import signal
import threading
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
from support.bus.bus import bus_of, polled, texts, two_buses
from support.world import World

import sotbus
from sotbus import errors
from sotbus.bus import bus as bus_module
from sotbus.bus import program
from sotbus.bus.bus import Bus, open_bus_over
from sotbus.client.session import join as membership
from sotbus.client.session import self_file
from sotbus.folder.mailbox import cursor, reader
from sotbus.folder.registry.registry import Registry
from sotbus.machine import threads
from sotbus.machine.threads import Worker
from sotbus.plugin.defaults import file_systems
from sotbus.wire import message


def edit_registry(world: World, handle: str, **fields: object) -> None:
    """Change an entry as another client would: under the lock, for a bus writes it too."""

    def change(document: dict[str, Any]) -> bool:
        document["agents"][handle].update(fields)
        return True

    assert Registry(world.folder, world.box()).update(change, 30)


def last_seen(world: World, handle: str) -> str:
    text: str = json.loads(Path(world.folder.registry).read_text())["agents"][handle]["last_seen"]
    return text


async def test_two_buses_send_to_each_other_and_know_who_is_there(world: World) -> None:
    async with two_buses(world) as (a, b):
        receipt = await a.send("@b", "hello\nthere ☃")
        async with b.poll() as messages:
            (got,) = messages
        assert (got.sender, got.to, got.repo, got.text, got.unread) == ("a", "b", "a", "hello\nthere ☃", True)
        assert (receipt.to, receipt.ts) == ("b", got.ts)
        assert got.raw["msg"] == got.text
        await b.send("@" + got.sender, "back")
        assert await polled(a) == ["back"]
        assert await polled(a) == []
        agents = {agent.handle: agent for agent in await a.list()}
        assert set(agents) == {"a", "b"}
        assert agents["b"].live
        assert agents["b"].root == str(world.project("b"))
        assert agents["b"].age_s is not None
        assert agents["b"].age_s >= 0
        assert agents["b"].state == "idle"
    assert world.notes == []


async def test_a_poll_block_that_raises_or_is_cancelled_leaves_the_messages_unread(world: World) -> None:
    async with two_buses(world) as (a, b):
        await a.send("@b", "one")
        with pytest.raises(ZeroDivisionError):
            async with b.poll():
                raise ZeroDivisionError
        with trio.CancelScope() as scope:
            async with b.poll() as messages:
                assert len(messages) == 1
                scope.cancel()
                await trio.lowlevel.checkpoint()
        assert scope.cancelled_caught
        assert await polled(b) == ["one"]
        assert await polled(b) == []


@pytest.mark.never_rerun
async def test_a_hundred_messages_arrive_once_and_in_order(world: World) -> None:
    async with two_buses(world) as (a, b), trio.open_nursery() as nursery:

        async def flood() -> None:
            for number in range(100):
                await a.send("@b", str(number))

        nursery.start_soon(flood)
        got: list[str] = []
        async for one in b.messages():
            got.append(one.text)
            if len(got) == 100:
                break
        assert got == [str(number) for number in range(100)]
        assert await polled(b) == ["99"]  # it was handed out, and nobody asked for the next
        assert await polled(b) == []


async def test_the_next_message_of_a_large_mailbox_is_found_without_counting_from_the_start(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    starts, count = [], reader.count_lines
    monkeypatch.setattr(reader, "count_lines", lambda *given: starts.append(given[-1]) or count(*given))
    async with two_buses(world) as (a, b):
        mail = b.messages(0)
        for text in ("x" * cursor.HINT_WORTH_BYTES, "second", "third"):
            await a.send("@b", text)
            assert (await anext(mail)).text == text
    assert len(starts) == 2
    assert min(starts) > cursor.HINT_WORTH_BYTES


async def test_a_restart_between_messages_shows_only_the_unfinished_one_again(world: World) -> None:
    async with two_buses(world) as (a, b):
        for text in ("one", "two", "three"):
            await a.send("@b", text)
        mail = b.messages()
        assert (await anext(mail)).text == "one"
        assert (await anext(mail)).text == "two"
    async with bus_of(world, "b") as b:
        assert await polled(b) == ["two", "three"]


async def test_invalid_lines_are_skipped_and_broadcasts_do_not_count_as_unread(
    world: World,
) -> None:
    async with two_buses(world) as (a, b):
        with world.inbox("b").open("ab") as file:
            file.write(b"\nno json\n")
        assert await a.broadcast("to all") == [("b", None)]
        with world.inbox("b").open("ab") as file:
            file.write(b'[]\n\n{"from": 7, "text": {"k": [1]}}\n\n')
        mail = b.messages()
        first, second = await anext(mail), await anext(mail)
        assert (first.text, first.to, first.unread) == ("to all", "", False)
        assert (second.sender, second.text, second.to, second.ts) == ("7", '{"k": [1]}', "", "")
        with trio.CancelScope() as scope:
            scope.cancel()
            await anext(mail)
        assert await polled(b) == ['{"k": [1]}']
        total = world.inbox("b").read_bytes().count(b"\n")
        assert (world.home / "read" / "b.cursor").read_text().startswith(f"{total} ")


async def test_iteration_yields_waiting_and_new_mail_until_the_bus_closes(
    world: World,
) -> None:
    got: list[str] = []
    came = trio.Event()

    async def read(a: Bus, b: Bus) -> None:
        async for one in b.messages():
            got.append(one.text)
            if one.text == "before":
                await a.send("@b", "after")
            else:
                came.set()

    async with bus_of(world, "a") as a, trio.open_nursery() as nursery, bus_of(world, "b") as b:
        await a.send("@b", "before")
        nursery.start_soon(read, a, b)
        await came.wait()
        await trio.testing.wait_all_tasks_blocked()
    assert got == ["before", "after"]
    with pytest.raises(errors.BadRequest, match="closed"):
        await b.send("@a", "x")


@pytest.mark.parametrize(
    ("to", "text", "error"),
    [
        ("b", "x", errors.NeedsNode),
        ("@nobody", "x", errors.NotHere),
        ("@../x", "x", errors.BadHandle),
        ("@b", "", errors.BadRequest),
        ("@b", "\ud800", errors.BadRequest),
        ("@b", "x" * (message.MAX_TEXT_BYTES + 1), errors.TooLarge),
    ],
)
async def test_an_invalid_send_is_refused(world: World, to: str, text: str, error: type[Exception]) -> None:
    async with two_buses(world) as (a, _):
        with pytest.raises(error):
            await a.send(to, text)
    assert texts(world, "b") == []


async def test_the_registry_is_read_again_when_it_has_changed(world: World) -> None:
    async with two_buses(world) as (a, _):
        await a.send("@b", "one")
        membership.join(world.client("c"), name="c")
        await a.send("@c", "new here")
        edit_registry(world, "c", last_seen="2020-01-01T00:00:00Z")
        with pytest.raises(errors.NoLiveSession):
            await a.send("@c", "gone")
        assert [handle for handle, error in await a.broadcast("all") if error is None] == ["b"]


async def test_a_bus_does_nothing_for_a_handle_that_another_session_has_taken(world: World) -> None:
    async with two_buses(world) as (a, b):
        await b.send("@a", "mail")
        edit_registry(world, "a", slot="somebody-else", pid=1, start=int(_start_of(1)))
        with pytest.raises(errors.NotJoined, match="taken by another session"):
            await a.send("@b", "x")
        with pytest.raises(errors.NotJoined):
            await polled(a)
        with pytest.raises(errors.NotJoined):
            await anext(a.messages())
        edit_registry(world, "a", last_seen="2020-01-01T00:00:00Z")
        await a._keep_worker.run(a._update_presence)
        assert last_seen(world, "a") == "2020-01-01T00:00:00Z"
    assert texts(world, "b") == []


def _start_of(pid: int) -> str:
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[19]


async def test_a_join_that_queues_behind_others_is_not_a_hung_mount(world, mock_clock, monkeypatch):
    queued, its_turn, join = threading.Event(), threading.Event(), membership.join

    def slow_join(*given, **named):
        queued.set()
        its_turn.wait(60)
        return join(*given, **named)

    async def wait_for_a_minute():
        await trio.to_thread.run_sync(queued.wait)
        mock_clock.jump(membership.QUEUE_S)
        await trio.testing.wait_all_tasks_blocked()
        its_turn.set()

    monkeypatch.setattr(membership, "join", slow_join)
    monkeypatch.setattr(file_systems, "of_mount", lambda _: next(one for one in file_systems.known() if one.own_disk))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait_for_a_minute)
        async with open_bus_over(partial(world.client, "a"), join="a") as bus:
            assert bus.handle == "a"


async def test_hung_work_and_the_work_queued_behind_it_time_out(
    mock_clock: trio.testing.MockClock,
) -> None:
    """A hard mount whose server is away: nobody's task waits for ever, and the next one is served when it is back."""
    worker = Worker(trio.CapacityLimiter(2), grace_s=60, bound_s=0.1)
    begun, go_on = threading.Event(), threading.Event()

    def hang() -> None:
        begun.set()
        go_on.wait(60)

    async def fails(unknown: bool) -> None:
        with pytest.raises(errors.MountHung, match=r"did not respond within 0\.1s") as caught:
            await worker.run(hang)
        assert caught.value.outcome_unknown is unknown

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fails, True)
            await trio.to_thread.run_sync(begun.wait)
            mock_clock.jump(0.11)
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(fails, False)
            await trio.testing.wait_all_tasks_blocked()
            mock_clock.jump(0.11)
    finally:
        go_on.set()
    assert await worker.run(lambda: "served") == "served"


async def test_a_long_queue_is_not_mistaken_for_a_hung_mount(mock_clock: trio.testing.MockClock) -> None:
    worker = Worker(trio.CapacityLimiter(2), grace_s=60, bound_s=0.2)
    done: list[int] = []

    async def ask(number: int) -> None:
        token = trio.lowlevel.current_trio_token()
        await worker.run(lambda: trio.from_thread.run_sync(mock_clock.jump, 0.1, trio_token=token))
        done.append(number)

    async with trio.open_nursery() as nursery:
        for number in range(40):
            nursery.start_soon(ask, number)
    assert len(done) == 40


async def test_work_that_hangs_past_the_grace_is_left_to_its_thread_and_the_next_waits_for_it() -> None:
    worker = Worker(trio.CapacityLimiter(2), grace_s=0.02)
    begun, go = threading.Event(), threading.Event()
    done: list[str] = []

    def hang() -> None:
        begun.set()
        go.wait(60)
        done.append("hung")

    try:
        async with trio.open_nursery() as nursery:
            with trio.CancelScope() as scope:
                nursery.start_soon(_cancel_when_set, begun, scope)
                await worker.run(hang)
            assert scope.cancelled_caught
            nursery.start_soon(worker.run, partial(done.append, "next"))
            await trio.testing.wait_all_tasks_blocked()
            assert done == []
            go.set()
    finally:
        go.set()
    assert done == ["hung", "next"]


async def _cancel_when_set(event: threading.Event, scope: trio.CancelScope) -> None:
    await trio.to_thread.run_sync(event.wait)
    scope.cancel()


async def test_cancelled_work_still_raises_its_error_and_lets_the_next_run() -> None:
    worker = Worker(trio.CapacityLimiter(1), grace_s=60)
    begun, go = threading.Event(), threading.Event()

    def fail() -> None:
        begun.set()
        go.wait(60)
        raise errors.NotHere("no")

    async with trio.open_nursery() as nursery:
        with trio.CancelScope() as scope:
            nursery.start_soon(_cancel_when_set, begun, scope)
            nursery.start_soon(_set_when_cancelled, scope, go)
            with pytest.raises(errors.NotHere):
                await worker.run(fail)
        assert not scope.cancelled_caught
    assert await worker.run(lambda: 5) == 5


async def _set_when_cancelled(scope: trio.CancelScope, event: threading.Event) -> None:
    while not scope.cancel_called:
        await trio.testing.wait_all_tasks_blocked()
    event.set()


def test_an_interrupt_waits_for_the_work_in_its_thread_and_lets_the_next_run(monkeypatch: pytest.MonkeyPatch) -> None:
    go = threading.Event()
    done: list[str] = []
    real = threads._Job.revoked

    def revoked(job: threads._Job[None]) -> bool:
        answer = real(job)
        go.set()
        return answer

    def interrupted() -> None:
        os.kill(os.getpid(), signal.SIGINT)
        go.wait(60)
        done.append("ended")

    async def main() -> None:
        worker = Worker(trio.CapacityLimiter(1), grace_s=60)
        with pytest.raises(KeyboardInterrupt):
            await worker.run(interrupted)
        assert done == ["ended"]
        assert await worker.run(lambda: 5) == 5

    monkeypatch.setattr(threads._Job, "revoked", revoked)
    trio.run(main)


async def test_a_mount_is_identified_by_the_nearest_folder_that_exists(tmp_path: Path) -> None:
    assert threads.device_number(str(tmp_path / "not" / "yet")) == tmp_path.stat().st_dev
    assert await threads.mount_limiter(str(tmp_path)) is await threads.mount_limiter(str(tmp_path / "x"))


async def test_the_last_use_is_stamped_when_the_block_is_left(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bus_module, "TOUCH_EVERY_S", 1e9)
    async with two_buses(world) as (a, _):
        edit_registry(world, "a", last_seen="2020-01-01T00:00:00Z")
        await a.send("@b", "x")
    assert last_seen(world, "a") != "2020-01-01T00:00:00Z"


async def test_an_idle_bus_keeps_its_handle_live(world: World, mock_clock: trio.testing.MockClock) -> None:
    async with bus_of(world, "a"):
        await trio.testing.wait_all_tasks_blocked()
        edit_registry(world, "a", last_seen="2020-01-01T00:00:00Z")
        mock_clock.jump(bus_module.HEARTBEAT_S + 1)
        for _ in range(2000):
            await trio.testing.wait_all_tasks_blocked(0.01)
            if last_seen(world, "a") != "2020-01-01T00:00:00Z":
                break
        assert last_seen(world, "a") != "2020-01-01T00:00:00Z"


async def test_an_exception_in_the_block_propagates_unwrapped(world: World) -> None:
    with pytest.raises(ZeroDivisionError):
        async with bus_of(world, "a"):
            raise ZeroDivisionError


async def test_a_name_must_be_a_handle(world: World) -> None:
    with pytest.raises(errors.BadHandle):
        sotbus.open_bus("../x", comm_home=str(world.home))


async def test_a_live_processes_name_is_refused_and_a_dead_ones_is_taken_over(here: World) -> None:
    async with sotbus.open_bus("worker"):
        entry = json.loads(Path(here.folder.registry).read_text())["agents"]["worker"]
    slot = entry["slot"].replace(str(os.getpid()), "1")  # as process 1 would have written it
    edit_registry(here, "worker", slot=slot, pid=1, start=int(_start_of(1)))
    with pytest.raises(errors.SlotTaken):
        async with sotbus.open_bus("worker"):
            pytest.fail("opened")
    edit_registry(here, "worker", start=int(_start_of(1)) + 1)
    async with sotbus.open_bus("worker") as bus:
        await bus.send("@worker", "to myself")
        assert await polled(bus) == ["to myself"]


def test_a_programs_self_file_names_no_row_whatever_its_handle() -> None:
    leaves = {program.self_leaf("vm", name) for name in ("a__b", "a_b", "a.b")}
    assert len(leaves) == 3
    assert {self_file.find_row_id(leaf, "vm") for leaf in leaves} == {""}


async def test_the_arguments_name_folder_config_and_project(here: World, tmp_path: Path) -> None:
    config = tmp_path / "c.toml"
    config.write_text("[message]\nmax_bytes = 5\n")
    other = tmp_path / "other"
    async with sotbus.open_bus(
        "worker", comm_home=str(other), config=str(config), project=str(here.project("q"))
    ) as bus:
        (agent,) = await bus.list()
        assert agent.root == str(here.project("q"))
        with pytest.raises(errors.TooLarge):
            await bus.send("@worker", "123456")
    assert (other / "inbox" / "worker.jsonl").exists()
    assert not here.home.exists()


async def test_a_plugin_that_this_environment_lacks_gives_no_warning(here: World, tmp_path: Path) -> None:
    config = tmp_path / "c.toml"
    config.write_text('plugins = ["mqtt", "filesystem"]\n[plugin.mqtt]\nport = 1883\n')
    async with sotbus.open_bus("worker", config=str(config), notify=here.notes.append) as bus:
        await bus.send("@worker", "hello")
    assert here.notes == []


async def test_a_program_outside_a_session_is_told_to_pass_a_name(here: World) -> None:
    async with sotbus.open_bus() as bus:
        assert bus.handle == ""
        for call in (
            lambda: bus.poll().__aenter__(),
            bus.messages,
            lambda: bus.serve(lambda _: trio.sleep(0)),
            lambda: bus.track("pid:1"),
            lambda: bus.broadcast("hello"),
        ):
            with pytest.raises(errors.NotJoined, match="pass a name"):
                await call()
        assert await bus.list() == []


async def test_two_named_buses_exchange_a_reply_without_a_node(here: World) -> None:
    async with sotbus.open_bus("shouter") as shouter, sotbus.open_bus("asker") as asker:
        receipt = await asker.send("@shouter", "hello")
        request = await anext(shouter.messages())
        await request.reply(request.text.upper())
        reply = await anext(asker.messages())
    assert receipt.to == "shouter"
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ", receipt.ts)
    assert (reply.sender, reply.text) == ("shouter", "HELLO")


async def test_a_call_from_asyncio_says_what_to_do(world: World) -> None:
    async with bus_of(world, "a") as bus:

        async def main() -> None:
            with pytest.raises(RuntimeError, match=re.escape(bus_module.NOT_TRIO)):
                async with sotbus.open_bus("asker", comm_home=str(world.home)):
                    raise AssertionError
            with pytest.raises(RuntimeError, match=r"sotbus\.aio"):
                await bus.send("@a-vm", "x")

        await trio.to_thread.run_sync(asyncio.run, main())


@pytest.mark.parametrize(("to", "text", "problem"), [(None, "x", "to is NoneType"), ("@a-vm", b"x", "text is bytes")])
async def test_a_non_string_argument_is_a_type_error(world: World, to: Any, text: Any, problem: str) -> None:
    async with bus_of(world, "a") as bus:
        with pytest.raises(TypeError, match=f"{problem}; expected str; nothing was sent"):
            await bus.send(to, text)
        with pytest.raises(TypeError, match="text is NoneType; expected str"):
            await bus.broadcast(None)  # type: ignore[arg-type]
        async with bus.poll() as messages:
            assert messages == []
