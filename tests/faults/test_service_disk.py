"""A reply or a message arrives although a disk on its way is full."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from faults.full_disk import FullDisk
from support.federation import Federation
from support.held import until_drained
from support.world import until

pytestmark = [pytest.mark.faults, pytest.mark.slow, pytest.mark.never_rerun]


@pytest.fixture
def sites(tmp_path, box_tmpfs, full):
    """A hub with two spokes, by their hosts. The one called ``full`` has a small disk."""
    with ExitStack() as stack:
        roomy, small = Federation(tmp_path, stack), Federation(box_tmpfs, stack)
        made = {host: (small if host == full else roomy).site(f"ann.{host}") for host in ("hub", "desk", "rig")}
        roomy.sites += small.sites
        roomy.star(*made.values())
        roomy.start()
        yield made


def why_held(site):
    return site.state()["links"][0].get("held", {}).get("why", "")


@pytest.mark.parametrize("is_anonymous", [False, True], ids=["session", "script"])
@pytest.mark.parametrize(("full", "is_held"), [("rig", False), ("hub", False), ("desk", False), ("desk", True)])
def test_a_reply_outlasts_a_full_disk(sites, serving, box_tmpfs, tmp_path, full, is_held, is_anonymous):
    hub, desk, rig = sites.values()
    disk = FullDisk(box_tmpfs)
    gate = tmp_path / "gate"
    ask = ("ask", "--body", "--wait", "2m", "stage@rig", f"wait {gate}")
    asker = None if is_anonymous else desk.agent("asker")
    with serving(rig.environ(), "blocking") as program, ThreadPoolExecutor() as threads:
        asking = threads.submit(lambda: asker.ok(*ask) if asker else desk.command(*ask).stdout.strip())
        until(lambda: f"wait {gate}" in program.lines())
        if is_held:
            hub.process.end()
            rig.until_links(up=False)
        disk.fill(leave=0)
        gate.touch()
        if is_held:
            until(lambda: why_held(rig))
            hub.start()
        if is_held or full == "hub":
            until(lambda: "full" in why_held(rig))
        else:
            until(lambda: any("will be retried" in line for line in program.lines()))
        disk.free()
        assert asking.result() == str(gate)
    assert program.lines().count(f"wait {gate}") == 1


@pytest.mark.parametrize("full", ["hub"])
@pytest.mark.parametrize("options", [(), ("--key", "k")], ids=["plain", "key"])
def test_mail_is_held_while_the_hubs_disk_is_full(sites, box_tmpfs, options):
    _, desk, rig = sites.values()
    writer, reader = rig.agent("writer"), desk.agent("reader")
    disk = FullDisk(box_tmpfs)
    disk.fill(leave=0)
    assert writer.send("reader@desk", "never", "--no-hold")["error"] == "internal"
    sent = writer.send("reader@desk", "one", *options)
    assert (sent.get("outcome"), "ann.hub cannot pass it on" in sent.get("waits", "")) == ("held", True), sent
    assert writer.send("reader@desk", "two")["outcome"] == "held"
    until(lambda: "full" in why_held(rig))
    disk.free()
    until_drained(rig)
    assert [line["msg"] for line in reader.mail()] == ["one", "two"]
