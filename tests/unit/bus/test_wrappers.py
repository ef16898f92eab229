"""sotbus.sync and sotbus.aio: the same methods as the trio bus, and no mail lost or repeated by an interruption."""

import asyncio
import gc
import inspect
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio
import trio.testing
from support.world import WAIT_S, until

import sotbus
from sotbus import Mail, aio, errors, sync
from sotbus.client.watch import MailWatch

pytestmark = pytest.mark.usefixtures("here")


@pytest.fixture
def waiting(monkeypatch):
    """Set once a bus waits for mail."""
    event, wait = threading.Event(), MailWatch.wait
    monkeypatch.setattr(MailWatch, "wait", lambda self: event.set() or wait(self))
    return event


def methods(cls):
    return {name: inspect.signature(getattr(cls, name)).parameters for name in dir(cls) if not name.startswith("_")}


def texts(messages):
    return [message.text for message in messages]


@pytest.mark.parametrize(("module", "close"), [(sync, "close"), (aio, "aclose")])
def test_the_methods_and_their_arguments_are_those_of_the_trio_bus(module, close):
    own = methods(module.Bus)
    del own[close]
    native = methods(sotbus.Bus)
    assert list(own.pop("serve")) == list(native.pop("serve"))  # the handler's type differs
    assert own == native
    assert methods(module.Mail) == methods(Mail)
    assert inspect.signature(module.open_bus).parameters == inspect.signature(sotbus.open_bus).parameters


def test_a_poll_block_that_raises_leaves_the_mail_unread():
    with sync.open_bus("a") as a, sync.open_bus("b") as b:
        a.send("@b", "one")
        with pytest.raises(KeyboardInterrupt), b.poll():
            raise KeyboardInterrupt
        with b.poll() as [message]:
            assert message.reply("two").to == "a"
        with b.poll(wait_s=0.01) as messages:
            assert messages == []
        assert texts(a.messages(wait_s=0)) == ["two"]


def test_poll_waits_for_the_first_message(waiting):
    with sync.open_bus("a") as bus, ThreadPoolExecutor() as threads:
        threads.submit(lambda: waiting.wait(WAIT_S) and bus.send("@a", "late"))
        with bus.poll(wait_s=WAIT_S) as messages:
            assert texts(messages) == ["late"]


def test_an_iterator_goes_on_after_ctrl_c(waiting):
    main = threading.get_ident()
    with sync.open_bus("a") as bus, ThreadPoolExecutor() as threads:
        bus.send("@a", "one")
        mail = bus.messages(WAIT_S)
        assert next(mail).text == "one"
        threads.submit(lambda: waiting.wait(WAIT_S) and signal.pthread_kill(main, signal.SIGINT))
        with pytest.raises(KeyboardInterrupt):
            next(mail)
        assert texts(bus.messages(0)) == []
        bus.send("@a", "two")
        assert next(mail).text == "two"


def test_closing_ends_another_threads_iteration_and_refuses_new_calls(waiting):
    with ThreadPoolExecutor() as threads, sync.open_bus("a") as bus:
        reading = threads.submit(list, bus.messages())
        assert waiting.wait(WAIT_S)
    assert reading.result() == []
    for call in (bus.list, bus.messages):
        with pytest.raises(errors.BadRequest):
            call()


def test_no_thread_is_left_by_a_dropped_bus_or_a_failed_open():
    sync.open_bus("a")
    with pytest.raises(errors.ConfigError):
        sync.open_bus("a", config="missing.toml")
    gc.collect()
    until(lambda: all(thread.name != "sotbus" for thread in threading.enumerate()))


def test_invalid_arguments_send_nothing():
    with sync.open_bus("a") as bus:
        for options, error in [
            ({"expires_s": "2h"}, TypeError),
            ({"expires_s": 0}, ValueError),
            ({"expires_s": float("nan")}, ValueError),
            ({"key": 7}, TypeError),
            ({"quiet": True}, errors.NeedsNode),
        ]:
            with pytest.raises(error):
                bus.send("@a", "x", **options)
        for wait_s, error in [(None, TypeError), (-1, ValueError), (1, errors.NeedsNode)]:
            with pytest.raises(error):
                bus.ask("@a", "x", wait_s)
        assert texts(bus.messages(0)) == []


def test_a_message_that_arrives_together_with_the_cancellation_is_not_lost(monkeypatch):
    async def main():
        loop, real = asyncio.get_running_loop(), Mail.__anext__

        async def cancel_on_return(self):
            message = await real(self)
            loop.call_soon_threadsafe(task.cancel)
            return message

        monkeypatch.setattr(Mail, "__anext__", cancel_on_return)
        async with aio.open_bus("a") as bus:
            for text in ("one", "two"):
                await bus.send("@a", text)
            mail = bus.messages(0)
            task = asyncio.create_task(anext(mail))
            with pytest.raises(asyncio.CancelledError):
                await task
            return [message.text async for message in mail]

    assert asyncio.run(main()) == ["one", "two"]


def test_asyncio_timeouts_neither_repeat_nor_lose_mail():
    async def main():
        bus = await aio.open_bus("a")
        await bus.send("@a", "one")
        mail = bus.messages()
        assert (await anext(mail)).text == "one"
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0):
                await anext(mail)
        assert [message async for message in bus.messages(0)] == []
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.01), bus.poll(WAIT_S) as messages:
                assert messages == []
        await bus.send("@a", "two")
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.01), bus.poll():
                await asyncio.Event().wait()
        await bus.aclose()
        async with aio.open_bus("a") as bus, bus.poll() as messages:
            return texts(messages)

    assert asyncio.run(main()) == ["two"]


def test_a_second_thread_on_one_iterator_is_told_to_use_serve(waiting):
    with ThreadPoolExecutor() as threads, sync.open_bus("a") as bus:
        mail = bus.messages()
        first = threads.submit(next, mail)
        assert waiting.wait(WAIT_S)
        with pytest.raises(RuntimeError, match=r"bus\.serve"):
            next(mail)
        bus.send("@a", "one")
        bus.send("@a", "two")
        assert texts([first.result(), next(mail)]) == ["one", "two"]


def test_a_second_asyncio_task_on_one_iterator_is_told_to_use_serve_unless_the_first_is_cancelled():
    async def main():
        async with aio.open_bus("a") as bus:
            mail = bus.messages(wait_s=0.05)
            first = asyncio.ensure_future(anext(mail))
            await asyncio.sleep(0)
            with pytest.raises(RuntimeError, match=r"bus\.serve"):
                await anext(mail)
            first.cancel()
            assert await anext(mail, None) is None

    asyncio.run(main())


async def test_a_second_trio_task_on_one_iterator_is_told_to_use_serve():
    async with sotbus.open_bus("a") as bus, trio.open_nursery() as tasks:
        mail = bus.messages()
        tasks.start_soon(mail.__anext__)
        await trio.testing.wait_all_tasks_blocked()
        with pytest.raises(RuntimeError, match=r"bus\.serve"):
            await anext(mail)
        tasks.cancel_scope.cancel()
