"""The ``zmq`` plugin as the node loads it."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from sotbus_zmq import hooks
from sotbus_zmq.settings import ZmqSettings
from sotbus_zmq.transport import ZmqTransport, _load_key
from support.zmq_ends import Node, reserved

from sotbus.api import BoxFacts, Destination, LinkDelivery
from sotbus.config import key_file
from sotbus.config.key_file import KeyPair
from sotbus.config.peers import Peer
from sotbus.errors import SotbusError
from sotbus.plugin.manager import Plugins

pytestmark = pytest.mark.quick


@pytest.fixture
def hub() -> Iterator[Node]:
    with reserved() as address:
        yield Node("ann", "hub", listens=address)


def facts(folder: Path, hub: Node) -> BoxFacts:
    return BoxFacts("one", "bob", None, "/comm", peers=(hub.peer(),), key_file=f"{folder}/one.key")


def loaded(errors: list[SotbusError], settings: ZmqSettings | None = None) -> Plugins:
    plugins = Plugins(errors.append, {"zmq": settings or ZmqSettings()})
    plugins.add("zmq", hooks)
    return plugins


@pytest.mark.never_rerun
def test_the_plugin_has_settings_and_a_delivery_and_no_lock_manager() -> None:
    plugins = loaded([])
    assert plugins.loaded[0].hooks == ("sotbus_addresses", "sotbus_delivery", "sotbus_settings")
    assert plugins.settings_types() == {"zmq": ZmqSettings}


def test_its_delivery_reaches_the_boxs_peers_over_a_link(hub: Node, tmp_path: Path) -> None:
    key_file.create(f"{tmp_path}/one.key", KeyPair.new)
    errors: list[SotbusError] = []
    [(name, delivery)] = loaded(errors).deliveries(facts(tmp_path, hub))
    assert errors == []
    assert name == "zmq"
    assert delivery.reaches(Destination("ann.hub", "web"))
    assert delivery.reaches(Destination("ann.HUB", "web"))
    assert not delivery.reaches(Destination("ann.other", "web"))
    made = hooks.sotbus_delivery(facts(tmp_path, hub))
    assert isinstance(made, LinkDelivery)
    assert isinstance(made.transport, ZmqTransport)
    assert made.transport.name == "bob.one"


def test_errors_in_the_users_files_keep_their_original_text(hub: Node, tmp_path: Path) -> None:
    key_file.create(f"{tmp_path}/one.key", KeyPair.new)
    (tmp_path / "one.key").chmod(0o644)
    errors: list[SotbusError] = []
    assert loaded(errors).deliveries(facts(tmp_path, hub)) == []
    assert str(errors[0]) == f"the key file {tmp_path}/one.key has mode 0644, so others may have read it"
    assert "chmod 600" in errors[0].hint


def test_it_holds_links_to_the_peers_with_a_tcp_address_and_to_those_that_dial(hub: Node, tmp_path: Path) -> None:
    key_file.create(f"{tmp_path}/one.key", KeyPair.new)
    spooled = Peer("eve", "far", KeyPair.new().public, address="spool:/srv/spool")
    dials = Peer("bob", "near", KeyPair.new().public)
    errors: list[SotbusError] = []
    box = replace(facts(tmp_path, hub), peers=(spooled, hub.peer(), dials))
    [(_, delivery)] = loaded(errors).deliveries(box)
    reached = [delivery.reaches(Destination(peer.name, "web")) for peer in box.peers]
    assert (reached, errors) == ([False, True, True], [])


@pytest.mark.parametrize(
    ("listen", "own"),
    [
        (None, None),
        ("tcp://*:7710", "tcp://one:7710"),
        ("tcp://0.0.0.0:7710", "tcp://one:7710"),
        ("tcp://[::]:7710", "tcp://one:7710"),
        ("tcp://10.0.0.1:7712", "tcp://10.0.0.1:7712"),
    ],
)
def test_its_own_address_is_derived_from_the_listen_address(listen: str | None, own: str | None) -> None:
    assert loaded([], ZmqSettings(listen)).addresses("one")["zmq"].own == own


def test_the_hooks_load_neither_zeromq_nor_trio() -> None:
    code = "import sys, sotbus_zmq.hooks as h; h.sotbus_settings(); print(sorted({'zmq', 'trio'} & set(sys.modules)))"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout == "[]\n"


def test_an_inaccessible_key_file_is_an_error_rather_than_missing(tmp_path: Path) -> None:
    box = BoxFacts("one", "bob", None, "/comm", key_file=str(tmp_path / "loop" / "one.key"))
    assert _load_key(box, ZmqSettings()) is None
    os.symlink("loop", tmp_path / "loop")
    with pytest.raises(SotbusError, match="key file"):
        _load_key(box, ZmqSettings())
