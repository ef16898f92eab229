"""The end of a wait reaches the service, although a link, a node or a disk has failed at that moment."""

import asyncio
import errno
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import pytest
from soak.relay import DOWN, UP, Relay
from support.bus.stage import Stage, asking, at, is_filed, open_client
from support.held import sql
from support.world import WAIT_S, until

from sotbus import aio
from sotbus.client import ended_waits
from sotbus.client.node import NodeClient
from sotbus.errors import SotbusError
from sotbus.folder.mailbox.withdrawals import marks_folder
from sotbus.links.late_questions import LATE_S

pytestmark = [pytest.mark.never_rerun, pytest.mark.slow]


class Lab:
    """A service on the rig, and its asker's desk. Their link passes through a relay."""

    def __init__(self, federation, stack):
        self.desk, self.rig = federation.site("ann.desk"), federation.site("ann.rig")
        self.link = stack.enter_context(closing(Relay(self.rig.address)))
        self.rig.relay_address = self.link.address
        federation.link(self.desk, self.rig, same_user=True, hold="1d")
        federation.start()
        self.stage = Stage(self.rig)
        self.client = stack.enter_context(open_client(self.desk))
        stack.enter_context(self.stage.serving(self.client))

    def hold(self):
        """Keep the service busy until :meth:`finish`."""
        self.client.send(self.stage.address, "hold")
        until(lambda: "hold" in self.stage.begun)

    def until_withdrawn(self):
        until(lambda: list(self.rig.home.glob(f"state/*{self.stage.name}/*.not-run")))

    def finish(self):
        """Let the service go on, and return the moves that it has begun once it has worked off its mail."""
        self.stage.gate.set()
        assert self.client.ask(self.stage.address, "ping", WAIT_S).text == "did ping"
        return [text for text in self.stage.begun if text.startswith("move")]


@pytest.fixture
def lab(federation):
    with ExitStack() as stack:
        yield Lab(federation, stack)


def read_asked(site):
    """Return for each stored question whether its wait has ended."""
    return [has_ended for (has_ended,) in sql(site, "SELECT ended FROM asked")]


@contextmanager
def link_cut(lab):
    lab.link.cut()
    lab.desk.until_links(up=False)
    yield
    lab.link.restore()


@contextmanager
def node_down(site):
    site.process.end(signal.SIGKILL)
    yield
    site.start()


@contextmanager
def link_cut_over_a_restart(lab):
    with link_cut(lab):
        yield
        until(lambda: 1 in read_asked(lab.desk))
        with node_down(lab.desk):
            pass


OUTAGES = {
    "link": link_cut,
    "link and restart": link_cut_over_a_restart,
    "asker's node": lambda lab: node_down(lab.desk),
    "service's node": lambda lab: node_down(lab.rig),
}


@contextmanager
def python_asking(lab, site, ask=lambda bus, address: bus.ask(address, "move 8")):
    """Yield a function that cancels an ``ask`` in this process, and closes its bus."""
    with asyncio.Runner() as runner, at(site):
        bus = runner.run(open_bus())
        task = runner.get_loop().create_task(ask(bus, lab.stage.address))
        runner.run(asyncio.to_thread(until, lambda: is_filed(lab.stage, "move 8") or has_held(site)))

        async def cancel():
            task.cancel()
            await bus.aclose()

        yield lambda: runner.run(cancel())


async def open_bus():
    return await aio.open_bus("notebook")


def has_held(site):
    return "move 8" in site.command("held").stdout


@pytest.mark.parametrize(
    ("outage", "number"),
    [
        ("link", signal.SIGINT),
        ("link and restart", signal.SIGKILL),
        ("asker's node", signal.SIGKILL),
        ("service's node", signal.SIGINT),
    ],
)
def test_a_command_that_ends_during_an_outage_is_withdrawn_after_it(lab, outage, number):
    lab.hold()
    with asking(lab.desk, lab.stage.address, "move 8") as process:
        until(lambda: is_filed(lab.stage, "move 8"))
        with OUTAGES[outage](lab):
            process.send_signal(number)
            process.wait(WAIT_S)
    lab.until_withdrawn()
    assert lab.finish() == []


@pytest.mark.parametrize("outage", ["link and restart", "asker's node"])
def test_a_program_that_goes_on_after_a_cancelled_ask_is_withdrawn_after_an_outage(lab, outage):
    lab.hold()
    with python_asking(lab, lab.desk) as cancel, OUTAGES[outage](lab):
        cancel()
    lab.until_withdrawn()
    assert lab.finish() == []


def test_an_end_that_can_be_neither_told_nor_stored_is_kept_in_memory(lab, monkeypatch):
    monkeypatch.setattr(ended_waits, "_leave_notes", lambda *_: False)
    lab.hold()
    with python_asking(lab, lab.desk) as cancel:
        with node_down(lab.desk):
            cancel()
        lab.until_withdrawn()
    assert lab.finish() == []


def test_a_held_question_whose_wait_ended_while_its_node_was_down_never_runs(lab):
    lab.link.cut()
    lab.desk.until_links(up=False)
    with python_asking(lab, lab.desk) as cancel, node_down(lab.desk):
        cancel()
        lab.link.restore()
    assert lab.finish() == []
    assert is_filed(lab.stage, "move 8")


@pytest.mark.parametrize("asker", ["command", "program"])
def test_a_question_that_a_stalled_link_delivers_after_its_wait_never_runs(lab, asker):
    def is_on_its_way():
        return 0 in read_asked(lab.desk)

    async def ask_and_cancel():
        async with aio.open_bus("notebook") as bus:
            task = asyncio.create_task(bus.ask(lab.stage.address, "move 8"))
            await asyncio.to_thread(until, is_on_its_way)
            task.cancel()
            await asyncio.to_thread(thaw)

    def thaw():
        late_at = time.monotonic() + LATE_S
        until(lambda: 1 in read_asked(lab.desk) and time.monotonic() > late_at)
        lab.link.restore()

    lab.client.send(lab.stage.address, "ping")  # its commit removes the earlier question
    until(lambda: not read_asked(lab.desk))
    lab.link.stall(UP, DOWN)
    if asker == "program":
        with at(lab.desk):
            asyncio.run(ask_and_cancel())
    else:
        with asking(lab.desk, lab.stage.address, "move 8") as process:
            until(is_on_its_way)
            process.send_signal(signal.SIGINT)
            assert "may have begun the request" in process.communicate(timeout=WAIT_S)[1]
        thaw()
    until(lambda: is_filed(lab.stage, "move 8"))
    assert lab.finish() == []


@pytest.mark.parametrize("host", ["desk", "rig"])
def test_a_withdrawal_that_cannot_be_stored_is_stored_once_it_can(lab, host):
    lab.hold()
    obstacle = Path(marks_folder(lab.rig.folder, lab.stage.name))
    with asking(getattr(lab, host), lab.stage.address, "move 8") as process:
        until(lambda: is_filed(lab.stage, "move 8"))
        obstacle.symlink_to("missing/folder")
        process.kill()
        until(lambda: 1 in read_asked(getattr(lab, host)))
    obstacle.unlink()
    lab.until_withdrawn()
    assert lab.finish() == []


def test_an_ask_that_fails_for_lack_of_descriptors_is_withdrawn(lab, monkeypatch):
    def fail(*_):
        raise OSError(errno.EMFILE, "Too many open files")

    lab.hold()
    with monkeypatch.context() as patch, suppress(SotbusError, OSError):
        patch.setattr(lab.client._bus._replies, "_spare", None)
        patch.setattr(NodeClient, "_open", fail)
        patch.setattr(NodeClient, "connect", fail)
        lab.client.ask(lab.stage.address, "move 8")
    lab.until_withdrawn()
    assert lab.finish() == []


def test_an_asker_that_waits_on_outlasts_a_restart_of_its_node(lab):
    lab.hold()
    with ThreadPoolExecutor(1) as thread:
        reply = thread.submit(lab.client.ask, lab.stage.address, "move 8", WAIT_S, id="move")
        until(lambda: any("move" in ask.question_ids for ask in list(lab.client._bus._asks._open)))
        with node_down(lab.desk):
            pass
        lab.desk.until_linked()
        assert lab.finish() == ["move 8"]
        assert reply.result().text == "did move 8"
