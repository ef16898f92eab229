"""The role of a box towards its comm folder: hub, guest or linked box, by topology, mount and config."""

from __future__ import annotations

import os

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.world import LOCAL, MACHINE, NFS, World

from sotbus import comm
from sotbus.api import BoxFacts, FolderDelivery
from sotbus.comm import Box
from sotbus.config.loader import Config
from sotbus.errors import FilingFailed
from sotbus.folder.settings import NO_TOPOLOGY, Topology
from sotbus.machine.box import host_problem
from sotbus.plugin.defaults import DefaultBox
from sotbus.wire.kinds import Role

NONE_AT = f"none@{MACHINE}"
IDENTITIES = (LOCAL, NFS, NONE_AT, "none", "ceph mon:/", "", None)
ON_A_DISK = (LOCAL, "local x")


# Which role


def box_named(host: str) -> Box:
    return Box(host, host, None, None)


@pytest.mark.spec("S65")
@pytest.mark.parametrize("identity", IDENTITIES)
@pytest.mark.parametrize("own_folder", [False, True])
def test_without_a_topology_every_box_is_the_hub_whatever_its_mount(identity: str | None, own_folder: bool) -> None:
    alone = Topology(None, own_folder)
    assert alone.role_on(identity, box_named("vm")) == Role.HUB
    assert not alone.configured
    assert not alone.is_linked_on(identity, box_named("vm"))
    assert alone.described_on(identity, box_named("vm")) == ""


@pytest.mark.spec("S65")
@pytest.mark.parametrize("identity", IDENTITIES)
@pytest.mark.parametrize("host", ["vm", "VM", "Vm"])
@pytest.mark.parametrize("named", ["vm", "VM"])
def test_the_box_that_the_topology_names_is_the_hub_whatever_its_mount_and_its_case(
    named: str, host: str, identity: str | None
) -> None:
    topology = Topology(named)
    assert topology.role_on(identity, box_named(host)) == Role.HUB
    assert not topology.is_linked_on(identity, box_named(host))
    assert topology.described_on(identity, box_named(host)) == "this box is the folder's hub"


@pytest.mark.spec("S65")
@pytest.mark.parametrize("topology", [Topology("far"), Topology(relayed=True), Topology("far", relayed=True)])
@pytest.mark.parametrize("identity", ON_A_DISK)
def test_a_box_whose_folder_is_on_its_own_disk_is_its_hub_and_a_linked_box(topology: Topology, identity: str) -> None:
    assert topology.role_on(identity, box_named("vm")) == Role.HUB
    assert topology.is_linked_on(identity, box_named("vm"))


@pytest.mark.spec("S65")
@pytest.mark.parametrize("topology", [Topology("far"), Topology(relayed=True), Topology("far", relayed=True)])
@pytest.mark.parametrize(
    "identity", [NFS, NONE_AT, "none", "ceph mon:/", "", None, "local", f"Local {MACHINE}", f" local {MACHINE}"]
)
def test_any_other_box_is_a_guest(topology: Topology, identity: str | None) -> None:
    assert topology.role_on(identity, box_named("vm")) == Role.GUEST
    assert not topology.is_linked_on(identity, box_named("vm"))


@pytest.mark.parametrize("identity", IDENTITIES)
def test_a_box_configured_to_own_its_folder_is_its_hub_on_any_mount(identity: str | None) -> None:
    topology = Topology("far", own_folder=True)
    assert topology.role_on(identity, box_named("vm")) == Role.HUB
    assert topology.is_linked_on(identity, box_named("vm"))
    assert not topology.is_linked_on(identity, box_named("far"))


@pytest.mark.parametrize(
    ("named", "host"),
    [("vm.example", "vm"), ("vm", "vm.example"), ("vm", "vm2"), ("vm", ""), ("vm ", "vm"), ("vm", "v")],
)
def test_another_name_is_another_box(named: str, host: str) -> None:
    assert not Topology(named).names(host)
    assert Topology(named).role_on(NFS, box_named(host)) == Role.GUEST


def test_an_empty_hub_or_host_name_never_matches() -> None:
    assert not Topology("").configured
    assert Topology("", relayed=True).role_on(NFS, box_named("")) == Role.GUEST


# Where it comes from


@pytest.mark.parametrize(
    ("environ", "hub", "configured"),
    [
        ({}, None, False),
        ({"SOT_RELAY_ENDPOINT": ""}, None, False),
        ({"SOT_RELAY_ENDPOINT": "ssh:hub"}, None, True),
        ({}, "far", True),
        ({"SOT_RELAY_ENDPOINT": "ssh:hub"}, "far", True),
    ],
)
@pytest.mark.parametrize("own_folder", [False, True])
def test_a_named_hub_or_an_endpoint_is_a_topology(
    environ: dict[str, str], hub: str | None, configured: bool, own_folder: bool
) -> None:
    topology = Topology.of(environ, hub, own_folder)
    assert (topology.hub, topology.own_folder, topology.configured) == (hub, own_folder, configured)


# What is said


@pytest.mark.parametrize(
    ("topology", "identity", "said"),
    [
        (Topology("far"), NFS, "this box is a guest of far"),
        (Topology("far", relayed=True), NFS, "this box is a guest of far"),
        (Topology(relayed=True), NFS, "this box is a guest of the hub at $SOT_RELAY_ENDPOINT"),
        (Topology("far"), None, "this box counts as a guest of far, because its mount is unknown"),
        (Topology("far"), LOCAL, "this box is the hub of its own folder, and a linked box of far"),
        (Topology("far", True), None, "this box is the hub of its own folder, and a linked box of far"),
    ],
)
def test_the_role_description_includes_the_hub_name(topology: Topology, identity: str | None, said: str) -> None:
    assert topology.described_on(identity, box_named("vm")) == said


# The hub's name in the config is a host's name


HOSTS = st.one_of(
    st.text(max_size=5),
    st.text("ab/\\\x00\x1f\x20\x7f\x80é", max_size=4),
    st.integers(107, 113).map(lambda size: "x" * size),
    st.integers(53, 57).map(lambda size: "é" * size),
)


@settings(deadline=None)
@given(host=HOSTS)
def test_the_config_accepts_only_a_valid_box_name_as_hub(host: str) -> None:
    read = Config.__dict__["hub"].read
    if host_problem(host) is None:
        assert read(host) == host
    else:
        with pytest.raises(ValueError, match="a quoted host name of 1 to 110 bytes, without slashes"):
            read(host)


# Who is handed it


@pytest.mark.parametrize(("topology", "made"), [(NO_TOPOLOGY, True), (Topology("vm"), False), (Topology("far"), False)])
def test_a_ready_made_delivery_stands_in_for_the_hub_only_where_no_topology_is_given(
    topology: Topology, made: bool, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(DefaultBox, "here", lambda *_: world.box())
    world.folder.ensure()
    delivery = FolderDelivery.of(BoxFacts("vm", "u", MACHINE, world.folder.root, topology=topology), "local ")
    assert delivery is not None
    if made:
        assert delivery.manager().identity == LOCAL
    else:
        with pytest.raises(FilingFailed):
            delivery.manager()
    assert os.path.exists(world.folder.manager_record) is made


def test_a_program_asks_for_a_role_by_the_host_name():
    topology = comm.Topology.of({}, "far")
    assert [topology.role(NFS, "vm"), topology.role(NFS, "far"), topology.role(LOCAL, "vm")] == ["guest", "hub", "hub"]
    assert topology.is_linked(LOCAL, "vm")
    assert topology.described(NFS, "vm") == "this box is a guest of far"
