"""The doctor says whether this box's node does what the box needs of it, and is silent where it needs none."""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from support.guest import NFS3, OTHER_MACHINE, Guest
from support.node_world import NodeWorld
from support.world import MACHINE, World, until
from support.zmq_ends import reserved

from sotbus.admin.doctor import checkup
from sotbus.admin.doctor.check import Check, CheckStatus
from sotbus.admin.doctor.checks import node_view
from sotbus.admin.doctor.checks.node import AGAIN, SERVE
from sotbus.admin.doctor.checks.node_view import NodeView
from sotbus.admin.doctor.place import Place
from sotbus.comm import Outbox, join
from sotbus.config.peers import Peer, clash
from sotbus.errors import ConfigError
from sotbus.folder.settings import NO_TOPOLOGY, Topology
from sotbus.node.sockets.node_lock import NodeLock
from sotbus.state.config import own_lock
from sotbus.wire.results import LinkStatus, NodeStatus

HUBS = f"local {OTHER_MACHINE}\n{OTHER_MACHINE}\n"
"""The record of a hub that has the folder on its own disk."""

LINKED, HUB = Topology("hub"), Topology("vm")
NOT_ANSWERED = NodeView(absent="cannot connect to the node at unix:/x (No such file or directory)")


@pytest.fixture
def guest(tmp_path: Path) -> Iterator[Guest]:
    for name in ("hub", "box"):
        (tmp_path / name).mkdir()
    worlds = [NodeWorld(tmp_path / name) for name in ("hub", "box")]
    try:
        with reserved() as address:
            yield Guest(worlds[0], worlds[1], address)
    finally:
        for world in worlds:
            world.close()


def told(**more: Any) -> NodeView:
    """A node that told its state."""
    return NodeView(status=NodeStatus({"pid": 77, "deliveries": {"zmq": {}}, "links": [], "restarts": {}, **more}))


def link(role: str = "hub", *, up: bool = True, why: str = "", clash: str = "") -> LinkStatus:
    return LinkStatus(node=f"root.{role}", role=role, up=up, why=why, clash=clash)


@pytest.fixture
def own(world: World) -> World:
    """A comm folder on this box's own disk, whose record names its lock manager."""
    client = world.client("a")
    client.ensure()
    join(client)
    Outbox(client).send("a-vm", "x")
    return world


@pytest.fixture
def mounted(own: World) -> World:
    """The same folder, mounted as NFS v3: the box may not file mail in it, and its record is another box's."""
    own.mountinfo.write_text(f"{own.mountinfo.read_text()}22 21 0:50 / {own.home} rw,relatime - {NFS3}\n")
    Path(own.folder.manager_record).write_text(HUBS)
    return own


def place_of(world: World, topology: Topology, view: NodeView | None = None, **more: Any) -> Place:
    """The folder as this box sees it, and its node; where none is given, it is asked, and none is there."""
    places = {"XDG_RUNTIME_DIR": str(world.base), "XDG_CONFIG_HOME": str(world.base / "config")}
    environ = world.environ(places | more.pop("env", {}))
    place = Place(world.folder, world.box(), plugins=lambda: "none", topology=topology, environ=environ, **more)
    if view is not None:
        place.__dict__["node"] = view
    return place


def checked(place: Place, name: str = "node") -> Check:
    return checkup.examine(name, dict(checkup.all_checks())[name], place)


def write_peers(world: World, role: str) -> None:
    folder = world.base / "config" / "sotbus"
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "vm.peers.toml").write_text(f'[peers."root.{role}"]\nrole = "{role}"\npublic_key = "{"0" * 40}"\n')


def write_config(world: World, text: str) -> str:
    path = world.base / "c.toml"
    path.write_text(text)
    return str(path)


# ---- without a topology


def test_without_a_topology_no_node_is_needed(own: World) -> None:
    check = checked(place_of(own, NO_TOPOLOGY))
    assert (check.status, check.text) == (CheckStatus.OK, "no node is running; none is needed")


def test_a_node_that_holds_the_folder_and_cannot_be_asked_is_a_fault(own: World) -> None:
    """Its socket is gone, as a cleaner leaves it; the lock files of a node that was killed say nothing."""
    place = place_of(own, NO_TOPOLOGY)
    runtime = str(own.base / "sotbus")
    lock = NodeLock.take(f"{runtime}/sotbus.sock", str(own.home), runtime, "vm")
    try:
        check = checked(place)
    finally:
        lock.release()
    assert (check.status, f"already serving the comm folder {own.home}" in check.text) == (CheckStatus.FAULT, True)
    Path(runtime, "sotbus.lock").write_text(
        json.dumps({"comm_home": str(own.home), "socket": f"{runtime}/sotbus.sock"})
    )
    assert checked(place_of(own, NO_TOPOLOGY)).status == CheckStatus.OK


def test_a_node_is_found_by_its_lock_in_the_comm_folder_when_its_runtime_folder_is_gone(own: World) -> None:
    place = place_of(own, NO_TOPOLOGY)
    runtime = str(own.base / "sotbus")
    lock = NodeLock.take(f"{runtime}/sotbus.sock", str(own.home), runtime, "vm", own_lock(own.folder, place.box))
    shutil.rmtree(runtime)
    try:
        check = checked(place)
    finally:
        lock.release()
    assert (check.status, f"already serving the comm folder {own.home}" in check.text) == (CheckStatus.FAULT, True)
    assert checked(place_of(own, NO_TOPOLOGY)).status == CheckStatus.OK


STRANGE = NodeView(strange="unknown op")
HALF_UP = told(links=[link("linked"), link("guest", up=False)])


@pytest.mark.quick
@pytest.mark.parametrize(
    ("topology", "view", "status", "text", "remedy"),
    [
        (NO_TOPOLOGY, told(), CheckStatus.OK, "running, no links", ""),
        (
            NO_TOPOLOGY,
            told(comm_folder="/other"),
            CheckStatus.OK,
            "running for another comm folder, /other, no links",
            "",
        ),
        (NO_TOPOLOGY, STRANGE, CheckStatus.OK, "a daemon is running but does not report its status: unknown op", ""),
        (LINKED, STRANGE, CheckStatus.SKIPPED, "a daemon is running but does not report its status: unknown op", ""),
        (HUB, HALF_UP, CheckStatus.OK, "running, 1 of 2 links up", ""),
        (HUB, NodeView(problem="no answer"), CheckStatus.FAULT, "no answer", AGAIN),
        (LINKED, NodeView(problem="no answer"), CheckStatus.FAULT, "no answer", AGAIN),
        (
            LINKED,
            NOT_ANSWERED,
            CheckStatus.FAULT,
            f"no node is running, but mail for hub needs one: {NOT_ANSWERED.absent}",
            SERVE,
        ),
        (LINKED, told(links=[link("peer", up=False), link()]), CheckStatus.OK, "running, link to root.hub up", ""),
        (
            LINKED,
            told(links=[link("peer"), link(up=False, why="nobody answers")]),
            CheckStatus.FAULT,
            "running (pid 77), link to root.hub down: nobody answers",
            "check that the node root.hub is running",
        ),
        (
            LINKED,
            told(links=[link(up=False)], deliveries={}),
            CheckStatus.FAULT,
            "running (pid 77), link to root.hub down: no transport plugin is configured",
            'add "zmq" to extra_plugins in the config',
        ),
        (
            LINKED,
            told(links=[link("peer"), link("linked")]),
            CheckStatus.FAULT,
            "running (pid 77), but no peer has the role hub, so mail cannot reach hub",
            "run the 'sotbus keys trust' command that 'sotbus keys show' prints on hub",
        ),
    ],
)
def test_the_nodes_status_is_judged_by_the_boxs_needs(
    own: World, topology: Topology, view: NodeView, status: str, text: str, remedy: str
) -> None:
    check = checked(place_of(own, topology, view))
    assert (check.status, check.text) == (status, text)
    assert check.remedy.startswith(remedy)
    assert bool(check.remedy) == bool(remedy)


# ---- a box with a folder of its own


def test_a_hub_that_is_trusted_since_the_node_read_its_peers_needs_only_a_reload(own: World) -> None:
    write_peers(own, "hub")
    check = checked(place_of(own, LINKED, told()))
    assert (check.status, check.remedy) == (CheckStatus.FAULT, "run: kill -HUP 77")


@pytest.mark.parametrize("topology", [NO_TOPOLOGY, LINKED, HUB])
def test_a_link_with_clashing_roles_is_a_fault(own: World, topology: Topology) -> None:
    words = clash("linked", "linked")
    check = checked(place_of(own, topology, told(links=[link(), link("linked", clash=words)])))
    assert (check.status, check.text) == (CheckStatus.FAULT, f"running (pid 77), link to root.linked: {words}")
    assert "sotbus keys trust" in check.remedy


def test_a_fault_about_one_link_lists_the_others_that_are_down(own: World, monkeypatch: pytest.MonkeyPatch) -> None:
    stuck = LinkStatus(link("linked", up=False, why="it has the key of root.guest too"), hint="renew it")
    links = [stuck, link("guest", up=False)]
    peers = [Peer("root", role, "0" * 40, role, same_user=True) for role in ("linked", "guest")]
    monkeypatch.setattr(Place, "peers", peers)
    monkeypatch.setattr(Peer, "in_view", True)
    check = checked(place_of(own, HUB, told(links=links)))
    assert check.text.endswith("link to root.linked down: it has the key of root.guest too; also down: root.guest")


@pytest.mark.parametrize("topology", [LINKED, HUB])
def test_in_a_topology_a_node_of_another_folder_is_a_fault(own: World, topology: Topology) -> None:
    check = checked(place_of(own, topology, told(links=[link()], comm_folder="/other")))
    assert (check.status, check.text) == (CheckStatus.FAULT, "running (pid 77), but for another comm folder, /other")
    assert "sotbus serve" in check.remedy
    assert "stop" not in check.remedy


@pytest.mark.parametrize("status", [b"{}", b'{"links":5,"pid":"x"}', b"7"])
def test_an_invalid_status_is_a_fault(own, runtime, status):
    path = runtime / "other" / "s.sock"
    with daemon(path, b'{"v":1,"id":1,"kind":"res","op":"sotbus.status","payload":{"ok":true,"status":%s}}\n' % status):
        place = place_of(own, NO_TOPOLOGY, env={"SOT_SOCKET": str(path)})
        assert (checked(place).status, "invalid response" in checked(place).text) == (CheckStatus.FAULT, True)


@pytest.mark.parametrize("topology", [NO_TOPOLOGY, LINKED, HUB])
@pytest.mark.parametrize(
    "payload", [b"7", b'{"ok":false}', b'{"ok":true,"version":"0.2.0"}', b'{"error":"a bug","code":"internal"}']
)
def test_a_status_request_that_fails_is_a_fault(own, runtime, topology, payload):
    path = runtime / "other" / "s.sock"
    with daemon(path, b'{"v":1,"id":1,"kind":"res","op":"sotbus.status","payload":%s}\n' % payload):
        assert checked(place_of(own, topology, env={"SOT_SOCKET": str(path)})).status == CheckStatus.FAULT
        if topology is LINKED:
            relayed = place_of(own, Topology(relayed=True), env={"SOT_RELAY_ENDPOINT": f"unix:{path}"})
            assert checked(relayed).status == CheckStatus.FAULT


# ---- the hub


def test_a_hub_that_is_linked_to_nobody_needs_no_node(own: World) -> None:
    check = checked(place_of(own, Topology("VM")))
    assert check.status == CheckStatus.OK
    assert check.text == "no node is running; none is needed: no other box is linked to this one"
    silent = 'plugins = ["zmq"]\n[plugin.zmq]\nheartbeat_s = 1.0\n'
    assert checked(place_of(own, HUB, config_path=write_config(own, silent))) == check


def test_a_hub_that_other_boxes_dial_needs_its_node(own: World) -> None:
    listens = 'plugins = ["zmq"]\n[plugin.zmq]\nlisten = "tcp://*:7710"\n'
    check = checked(place_of(own, HUB, config_path=write_config(own, listens)))
    assert (check.status, check.remedy) == (CheckStatus.FAULT, SERVE)
    assert check.text.startswith(
        "this box is the hub, but other boxes cannot reach it: cannot connect to the node at unix:"
    )
    write_peers(own, "linked")
    assert checked(place_of(own, HUB)).remedy == SERVE


def test_a_hub_whose_node_no_box_can_reach_is_a_fault(own: World) -> None:
    listens = write_config(own, 'plugins = ["zmq"]\n[plugin.zmq]\nlisten = "tcp://*:7710"\n')
    deaf = {"deliveries": {"zmq": {"transport": {"listening": None}}}, "links": [link("linked", up=False)]}
    heard = deaf | {"deliveries": {"zmq": {"transport": {"listening": "tcp://0.0.0.0:7710"}}}}
    hub = HUB
    for status, verdict in (
        (deaf | {"restarts": {"zmq": 2}}, CheckStatus.FAULT),
        (deaf | {"restarts": {}}, CheckStatus.OK),  # it is about to
        (heard | {"restarts": {"zmq": 2}}, CheckStatus.OK),
        (deaf | {"deliveries": {}}, CheckStatus.FAULT),
    ):
        check = checked(place_of(own, hub, told(**status), config_path=listens))
        assert check.status == verdict, check.text
        assert ("cannot reach it" in check.text) == (verdict == CheckStatus.FAULT)


# ---- a guest


def test_a_guest_that_appends_locally_needs_no_node(mounted: World) -> None:
    Path(mounted.folder.manager_record).write_text(f"none@{MACHINE}\n{OTHER_MACHINE}\n")
    check = checked(place_of(mounted, LINKED))
    assert check.status == CheckStatus.OK
    assert check.text == "no node is running; none is needed: this box files its mail directly"
    check = checked(place_of(mounted, LINKED, told()))
    assert check.status == CheckStatus.OK
    assert check.text == "running, no links; no hub is configured or needed: this box files its mail directly"


def test_a_guest_that_appends_locally_needs_the_link_to_its_configured_hub(mounted: World) -> None:
    Path(mounted.folder.manager_record).write_text(f"none@{MACHINE}\n{OTHER_MACHINE}\n")
    down = told(links=[link(up=False, why="refused")])
    assert checked(place_of(mounted, LINKED, down)).status == CheckStatus.FAULT
    write_peers(mounted, "peer")
    assert checked(place_of(mounted, LINKED)).status == CheckStatus.OK
    write_peers(mounted, "hub")
    assert checked(place_of(mounted, LINKED)).status == CheckStatus.FAULT


def test_a_guest_whose_node_reaches_the_hub_has_no_fault(mounted: World) -> None:
    place = place_of(mounted, LINKED, told(links=[link()]))
    assert [check.name for check in checkup.run(place) if check.status == CheckStatus.FAULT] == []
    assert checked(place, "record-manager").text == (
        f"the record names local {OTHER_MACHINE}, so this box cannot file mail directly; its mail goes through "
        "this box's node to root.hub; this box is a guest of hub"
    )


@pytest.mark.parametrize(
    ("view", "remedy"),
    [
        (NOT_ANSWERED, "run 'sotbus serve'"),
        (NodeView(problem="it hangs"), "check the node's log, stop the node, then run 'sotbus serve'"),
        (NodeView(strange="unknown op"), "check that it can reach the hub"),
        (told(), "run the 'sotbus keys trust' command"),
        (told(links=[link("peer")]), "run the 'sotbus keys trust' command"),
        (told(links=[link(up=False)]), "check that the node root.hub is running"),
        (
            told(links=[link()], comm_folder="/other"),
            "if that is the right folder, run: SOT_COMM_HOME=/other sotbus doctor",
        ),
    ],
)
def test_a_guest_that_cannot_reach_the_hub_gets_a_remedy(mounted: World, view: NodeView, remedy: str) -> None:
    check = checked(place_of(mounted, LINKED, view), "record-manager")
    assert check.status == CheckStatus.FAULT
    assert check.text.endswith("so it cannot file mail directly; this box is a guest of hub")
    assert check.remedy.startswith("send from hub if the folder is on its local disk")
    assert f"; or forward mail through this box's node: {remedy}" in check.remedy


def test_a_link_does_not_excuse_a_wrong_record_on_the_hub(own: World) -> None:
    Path(own.folder.manager_record).write_text(HUBS)
    for topology in (NO_TOPOLOGY, LINKED, HUB):
        assert checked(place_of(own, topology, told(links=[link()])), "record-manager").status == CheckStatus.FAULT


# ---- what it goes by


@pytest.fixture
def runtime() -> Iterator[Path]:
    """A folder with a short name: a socket's path is bounded (unix(7))."""
    with tempfile.TemporaryDirectory(prefix="sn-") as name:
        yield Path(name)


@contextmanager
def daemon(path: Path, answer: bytes | None) -> Iterator[None]:
    """A daemon at a socket that gives each request one answer, or none."""
    path.parent.mkdir(mode=0o700, exist_ok=True)
    kept: list[socket.socket] = []

    def serve() -> None:
        while True:
            connection, _ = listener.accept()
            kept.append(connection)
            if stopped.is_set():
                return
            if answer is not None:
                connection.recv(1 << 16)
                connection.sendall(answer)

    stopped = threading.Event()
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        listener.listen()
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield
        finally:
            stopped.set()
            with socket.socket(socket.AF_UNIX) as last:
                last.connect(str(path))
            thread.join()
            for connection in kept:
                connection.close()


REFUSES = b'{"v":1,"id":1,"kind":"res","op":"sotbus.status","payload":{"error":"unknown op","code":"bad_request"}}\n'


def test_a_relay_daemon_is_enough_for_sending(mounted: World, runtime: Path) -> None:
    path = runtime / "relay" / "s.sock"
    relayed = Topology(relayed=True)
    with daemon(path, REFUSES):
        place = place_of(mounted, relayed, env={"SOT_RELAY_ENDPOINT": f"unix:{path}"})
        check = checked(place)
        assert (check.status, checked(place, "record-manager").status) == (CheckStatus.OK, CheckStatus.OK)
        assert check.text == "no node is running; mail for other boxes goes to the daemon at $SOT_RELAY_ENDPOINT"
        assert "its mail goes to the daemon at $SOT_RELAY_ENDPOINT" in checked(place, "record-manager").text
    check = checked(place_of(mounted, relayed, env={"SOT_RELAY_ENDPOINT": f"unix:{path}"}))
    assert (check.status, check.remedy) == (CheckStatus.FAULT, "start that daemon, or unset SOT_RELAY_ENDPOINT")
    assert f"$SOT_RELAY_ENDPOINT: cannot connect to the node at unix:{path}" in check.text
    check = checked(place_of(mounted, relayed, env={"SOT_RELAY_ENDPOINT": "ssh:hub"}))
    assert "ssh endpoints are not supported" in check.text
    assert "A sotbus node can be the hub" in check.remedy


def test_a_silent_daemon_times_out(own: World, runtime: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_view, "ASK_S", 0.2)
    path = runtime / "quiet" / "s.sock"
    with daemon(path, None):
        check = checked(place_of(own, NO_TOPOLOGY, env={"SOT_SOCKET": str(path)}))
    assert (check.status, check.text) == (CheckStatus.FAULT, f"the daemon did not answer at unix:{path}")


def test_the_socket_variable_overrides_the_configured_socket(own: World, runtime: Path) -> None:
    path = runtime / "other" / "s.sock"
    config = write_config(own, f'[node]\nsocket = "{path}"\n')
    with daemon(path, REFUSES):
        assert "unknown op" in checked(place_of(own, NO_TOPOLOGY, config_path=config)).text
        place = place_of(own, NO_TOPOLOGY, config_path=config, env={"SOT_SOCKET": str(path) + ".not"})
        assert checked(place).text == "no node is running; none is needed"


def test_the_node_check_is_skipped_without_a_usable_config_or_folder(own: World, tmp_path: Path) -> None:
    check = checked(place_of(own, NO_TOPOLOGY, config_problem=ConfigError("x")))
    assert (check.status, check.text.endswith("(see config)")) == (CheckStatus.SKIPPED, True)
    nowhere = World(tmp_path, tmp_path / "none")
    check = checked(place_of(nowhere, LINKED))
    assert (check.status, check.text.endswith("(see folder)")) == (CheckStatus.SKIPPED, True)


def test_a_peers_file_that_cannot_be_used_is_the_nodes_fault(own: World) -> None:
    write_peers(own, "strange")
    check = checked(place_of(own, HUB))
    assert check.status == CheckStatus.FAULT
    assert "vm.peers.toml" in check.text


# ---- real nodes


def doctor(box: NodeWorld, env: dict[str, str] | None = None) -> tuple[int, dict[str, dict[str, str]]]:
    """Exit status and checks of the command."""
    done = box.command("doctor", "--json", env=env)
    assert done.stderr == ""
    return done.returncode, {row["name"]: row for row in json.loads(done.stdout)}


@pytest.fixture
def joined(nodes: NodeWorld) -> NodeWorld:
    nodes.join("a-vm")
    assert nodes.command("init").returncode == 0
    return nodes


def test_a_standalone_box_is_healthy_with_or_without_its_node(joined: NodeWorld) -> None:
    status, checks = doctor(joined)
    assert (status, checks["node"]["text"]) == (0, "no node is running; none is needed")
    node = joined.serve()
    status, checks = doctor(joined)
    assert (status, checks["node"]["status"], checks["node"]["text"]) == (0, CheckStatus.OK, "running, no links")
    assert node.end() == 0
    status, checks = doctor(joined)
    assert (status, checks["node"]["text"]) == (0, "no node is running; none is needed")


@pytest.mark.slow
@pytest.mark.real_timeouts
def test_a_stalled_node_is_a_fault(joined: NodeWorld) -> None:
    node = joined.serve()
    node.tell(signal.SIGSTOP)
    try:
        status, checks = doctor(joined)
    finally:
        node.tell(signal.SIGCONT)
    assert (status, checks["node"]["status"]) == (1, CheckStatus.FAULT)
    assert "the daemon did not answer at unix:" in checks["node"]["text"]


def test_a_guest_of_a_real_hub_is_told_each_step_until_its_mail_goes(guest: Guest) -> None:
    def faults() -> dict[str, str]:
        status, checks = doctor(guest.box)
        found = {name: row["text"] for name, row in checks.items() if row["status"] == CheckStatus.FAULT}
        assert status == (1 if found else 0)
        return found

    status, checks = doctor(guest.hub, guest.hub_env)
    assert (status, checks["node"]["remedy"]) == (1, "run 'sotbus serve'")
    hub = guest.serve_hub()
    status, checks = doctor(guest.hub, guest.hub_env)
    assert (status, checks["node"]["text"]) == (0, "running, 0 of 1 link up")

    assert set(found := faults()) == {"record-manager", "node"}
    assert found["node"].startswith("no node is running")
    node = guest.box.serve()
    assert set(found := faults()) == {"record-manager", "node"}
    assert found["node"].startswith(f"running (pid {node.pid}), but no peer has the role hub")
    guest.run(guest.box, {}, *guest.trust)
    os.kill(node.pid, signal.SIGHUP)
    until(lambda: guest.box.state()["links"])
    guest.until_link(up=True)

    status, checks = doctor(guest.box)
    assert status == 0, checks
    assert checks["node"]["text"] == f"running, link to {guest.name} up"
    assert f"its mail goes through this box's node to {guest.name}" in checks["record-manager"]["text"]
    status, checks = doctor(guest.hub, guest.hub_env)
    assert (status, checks["node"]["text"]) == (0, "running, 1 of 1 link up")

    assert hub.end() == 0
    guest.until_link(up=False)
    why = until(lambda: guest.box.state()["links"][0]["why"])
    assert why
    assert set(found := faults()) == {"record-manager", "node"}
    assert found["node"].startswith(f"running (pid {node.pid}), link to {guest.name} down: ")
    assert "reason unknown" not in found["node"]
