"""Which folder delivery a node files into its own mailboxes with."""

from __future__ import annotations

from support.world import MACHINE, World

from sotbus.api import BoxFacts, FlockManager, FolderDelivery, hookimpl
from sotbus.comm.folder import Folder
from sotbus.node.filing.batched_delivery import own_delivery
from sotbus.plugin.manager import Plugins
from sotbus.testing import FakeDelivery

NODE = "u.vm"


class Plugin:
    """Has one delivery."""

    def __init__(self, delivery: object) -> None:
        self.delivery = delivery

    @hookimpl
    def sotbus_delivery(self) -> object:
        return self.delivery


def chosen(world: World, *made: object) -> FolderDelivery:
    plugins = Plugins(print)
    for number, delivery in enumerate(made):
        plugins.add(f"p{number}", Plugin(delivery))
    found = plugins.deliveries(BoxFacts("vm", "u", MACHINE, world.folder.root))
    return own_delivery([delivery for _, delivery in found], NODE, world.client("node"))


def folder_delivery(folder: Folder, node: str = NODE) -> FolderDelivery:
    return FolderDelivery(folder, node, lambda: FlockManager("none@plugin"))


def test_a_plugins_folder_delivery_says_under_which_lock_the_node_writes(world: World) -> None:
    own = folder_delivery(world.folder)
    assert chosen(world, FakeDelivery(NODE), own, folder_delivery(world.folder)) is own


def test_without_one_for_its_own_folder_the_node_goes_by_the_folders_lock_manager(world: World) -> None:
    world.folder.ensure()
    others = folder_delivery(Folder(str(world.base / "other"))), folder_delivery(world.folder, "u.far")
    found = chosen(world, *others)
    assert found not in others
    assert (found.folder.root, found.node, found.manager().identity) == (world.folder.root, NODE, f"local {MACHINE}")
