"""This box's half of a link: its files and its node. Changes are undone unless they are committed."""

from __future__ import annotations

import errno
import os
import subprocess
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import asdict
from enum import StrEnum
from functools import cached_property, partial

from sotbus.admin.link import addresses, endpoints, folder_owner, grants, inbox_state, pool_stamp, probes, transports
from sotbus.admin.link.facts import LinkFacts, may_reach, read_peers
from sotbus.admin.link.memo import Memo, memo_path
from sotbus.admin.link.own_boxes import ASK_S, OwnBoxes
from sotbus.admin.link.remote_command import SshRoute
from sotbus.admin.setup import libraries, node_steps, node_variables
from sotbus.admin.setup.control import NodeControl
from sotbus.admin.setup.plan import SetupPlan
from sotbus.client.inbox import InboxClient
from sotbus.client.session import autostart
from sotbus.client.state_folder import find_state_folder
from sotbus.config import config_edit, documents, editing, key_file, loader, peers, peers_edit, roaming
from sotbus.config.all_boxes import apply_grants
from sotbus.config.loader import key_path
from sotbus.config.pool import card_path
from sotbus.errors import BadRequest, ConfigError, SotbusError
from sotbus.folder.folder import remove_quietly
from sotbus.folder.lock.flock import LockTimeoutError
from sotbus.folder.lock.managers import acquire
from sotbus.links.known_spokes import KnownSpokes
from sotbus.machine import NO_NODE, installation, port_marks, system, user_manager
from sotbus.machine.box import Box
from sotbus.machine.files import read_whole
from sotbus.machine.terminals import wait_until
from sotbus.plugin.defaults import shared_files
from sotbus.plugin.own_node import OwnNode
from sotbus.protocols import THEN
from sotbus.state.config import read as read_node_setup
from sotbus.wire.boxes import NeedsRequest
from sotbus.wire.kinds import Role
from sotbus.wire.link_states import LinkState
from sotbus.wire.operations import PeersRequest, StatusRequest
from sotbus.wire.results import LinkStatus, PeerStatus

LOCK_WAIT_S = 60.0
"""How long to wait for another ``sotbus link`` that is changing this box."""

POLL_S = 0.1


class NodeStarter(StrEnum):
    """The means by which a box's node starts after a reboot."""

    UNIT = "unit"
    AUTOSTART = "autostart"


class LocalBox:
    """The operations that linking performs on the box where this process runs.

    :class:`sotbus.admin.link.side.Side` calls them, directly or over ssh, so arguments and results are JSON values.

    *Errors* of all methods: SotbusError, OSError.
    """

    def __init__(self, box: Box) -> None:
        if not system.may_run_node():
            raise SotbusError(NO_NODE)
        self.node = NodeControl(box)
        self.node.client.folder.check_owner()
        host, folder = box.declared_host, loader.config_folder(os.environ)
        self._config = self.node.config.own_path
        if self._config == self.node.config.common_path:
            raise ConfigError(
                f"cannot change {self._config}, because other boxes may share it",
                hint="set SOT_SELF_HOST to another name",
            )
        self._peers = peers.peers_file(folder, host)
        self._key_file = key_path(self.node.config.node_key_file, folder, host)
        self._card = card_path(folder, host)
        self._memo = memo_path(os.environ, host)
        self._probes, self._undo, self._lock = ExitStack(), ExitStack(), ExitStack()
        self._was_set_up = self.node.is_recorded
        self._restarted = self._needs_restart = self._has_begun = self._has_new_inbox = False
        self._were_up: set[str] = set()
        self._notes: list[str] = []

    @property
    def memo(self) -> Memo:
        return Memo.load(self._memo)

    @property
    def _in_pool(self) -> bool:
        return os.path.lexists(self._card)

    @property
    def _listen(self) -> str:
        return str(self.node.config.plugin_tables.get(config_edit.DEFAULT, {}).get("listen", ""))

    @property
    def _listen_file(self) -> str:
        source = self.node.config.source(("plugin", config_edit.DEFAULT, "listen"))
        return source.path if source else self._config

    @cached_property
    def _key(self) -> key_file.KeyPair:
        """This node's key pair. A newly generated one is saved only with a link or an invitation."""
        return key_file.load_key_pair(self._key_file) if os.path.lexists(self._key_file) else key_file.KeyPair.new()

    @cached_property
    def _own(self) -> OwnNode:
        return OwnNode.of(self.node.config, self.node.box.declared_host)

    def _read_peers(self) -> tuple[peers.Peer, ...]:
        """Read the peers file, with the roaming marks, and the grants for all boxes that count."""
        entries = roaming.apply_marks(peers.read(self._peers), self.node.config.roaming or ())
        keys = self.node.config.all_boxes
        return apply_grants(entries, keys, self._own.user) if keys else entries

    def facts(self) -> dict[str, object]:
        config, box, folder = self.node.config, self.node.box, self.node.client.folder
        own, access = self._own, folder_owner.FolderAccess.of(folder, box)
        on_own_disk, configs = config.own_folder or access.on_own_disk, loader.config_folder(os.environ)
        obstacle = (
            "" if on_own_disk else folder_owner.obstacle(box, self._config, configs, access.record, access.can_file)
        )
        try:
            return LinkFacts(
                own.user,
                own.host,
                self._key.public,
                hub=config.hub or "",
                listen=self._listen,
                peers=self._read_peers(),
                config=self._config,
                hub_file=config.locate(("topology", "hub"))[0],
                is_set_up=self._was_set_up,
                on_own_disk=on_own_disk,
                can_file=access.can_file,
                lock=access.lock,
                folder_owner=access.owner,
                needs_own_folder=not on_own_disk,
                folder_obstacle=obstacle,
                in_pool=self._in_pool,
                inbox=config.human_inbox,
                other_spokes="\n".join(self._read_other_spokes()),
            ).to_json()
        except ValueError as error:
            raise ConfigError(f"{config.path}: {error}", hint="correct the file, then try again") from error

    def _read_other_spokes(self) -> list[str]:
        hub = next((peer for peer in peers.read(self._peers) if peer.role == Role.HUB), None)
        if hub is None:
            return []
        spokes = KnownSpokes()
        spokes.load(find_state_folder(self.node.client)[0])
        return list(spokes.selectors(hub.name))

    def require_control(self) -> None:
        """Check that ``sotbus link`` can restart this box's node, and raise an error if it cannot.

        It cannot restart a node that was started by hand, or that was set up for another config or comm folder.
        """
        if self._was_set_up:
            environ = self.node.record.node["environ"]
            read_node_setup(environ, None)
            if self.node.record.unit:
                user_manager.systemctl("show", "--property=Version", environ=environ)
            return
        if self.node.record.node:
            used = self.node.record.node["environ"]
            raise ConfigError(
                f"the node was set up for the config {used['SOTBUS_CONFIG']} and the folder {used['SOT_COMM_HOME']}",
                hint="set SOTBUS_CONFIG and SOT_COMM_HOME to these (over ssh: --remote-command 'env NAME=VALUE "
                "sotbus'), or run 'sotbus setup' again",
            )
        if pid := self.node.pid():
            raise SotbusError(
                f"the node (pid {pid}) was not started by 'sotbus setup', so it cannot be restarted",
                hint="run 'sotbus setup' or 'sotbus node stop' on that box, then try again",
            )

    # Probes

    def choose_listen(self, port: int) -> str:
        """Return the address that this box's node should listen on.

        That is the address in the config, if there is one. Otherwise it is a wildcard address with ``port``.

        :param port: the port that the user asked for, or 0 for any free port.

        *Errors*: ConfigError if the config has an address with a port other than the one asked for.
        """
        if not self._listen:
            return probes.free_listen(port)
        host, current = endpoints.split(self._listen)
        if port in (0, current):
            return self._listen
        raise ConfigError(
            f"the node already listens on {self._listen}, where its other peers expect it",
            hint=f'omit --port, or set listen = "{endpoints.join(host, port)}" in {self._listen_file}',
        )

    def own_address(self, via: str) -> str:
        """Check that this box has a transport plugin. Return the box's address in it, or ``""`` if it has none."""
        return self.transport(via).own_address

    def transport(self, via: str) -> transports.LinkTransport:
        """Load a transport plugin. Unlike the other methods, this one is only for local callers."""
        return transports.load(via, self.node.config, self.node.box.declared_host)

    def starts_by(self) -> str:
        """Return the value of this box's :class:`NodeStarter`, or ``""`` if nothing starts its node."""
        self.node.reload()
        if self.node.record.unit:
            return NodeStarter.UNIT.value
        return NodeStarter.AUTOSTART.value if self.node.config.node_autostart else ""

    def open_port(self, listen: str, token: str) -> bool:
        """Listen on an address so that the other box can test its connection; send ``token`` to whoever connects.

        Return True if the port was opened; it stays open until :meth:`end_probes`. Return False, without opening it, if
        this box's node already listens there.
        """
        try:
            self._probes.enter_context(probes.answering(listen, token))
        except OSError as error:
            may_be_own = error.errno == errno.EADDRINUSE and listen == self._listen
            if may_be_own and self.node.pid() and not self.node.listen_failure():
                return False
            raise SotbusError(
                f"cannot listen on {listen}: {os.strerror(error.errno or errno.EINVAL)}",
                hint=f"stop the program that uses the port, or change listen in {self._listen_file}",
            ) from error
        return True

    def require_port(self) -> None:
        """Check that the node listens on its configured address, or could if it ran."""
        with self._probes:
            self.open_port(self._listen, "")

    def reach(self, addresses: list[str], token: str) -> str:
        return probes.first_reachable(addresses, token)

    def mark_folder(self, name: str, token: str) -> None:
        self._probes.enter_context(probes.marked(self.node.client.folder.root, name, token))

    def read_mark(self, name: str) -> str:
        return probes.read_mark(self.node.client.folder.root, name)

    def end_probes(self) -> None:
        self._probes.close()

    # Changes

    def invite(self, listen: str, address: str) -> None:
        """Save this node's key and the two addresses of a new invitation, for a later ``sotbus link --accept``.

        :param listen: the address that this node will listen on.
        :param address: the address that the other box is told to connect to.
        """
        self._begin()
        memo = self.memo
        memo.invited = [listen, address]
        memo.save(self._memo)
        self._save_key()
        if listen and (port := endpoints.split(listen)[1]) in probes.DEFAULT_PORTS:
            port_marks.mark(port)

    def keep_key(self) -> None:
        """Save this node's key, for an invitation that promises no port."""
        self._begin()
        self._save_key()

    def add(self, entries: str, hub: str, listen: str, ssh: list[str], own_folder: bool = False) -> None:
        """Write this box's settings for new links: its key file, its peers file and its config.

        The config is written last: it may tell the node to listen, which fails until the key is saved.

        :param entries: the other nodes' entries for the peers file, as TOML text; all use the same transport. Each
            replaces an entry that has the same key under another name.
        :param hub, listen, own_folder: the values for the config (see :class:`sotbus.admin.link.facts.Change`).
        :param ssh: the ssh destination and the remote command that reach the other box, or an empty list.
        """
        added = read_peers(entries)
        first = added[0]
        own, host = self._own, self.node.box.declared_host
        if hub.lower() == own.host.lower() != host.lower():
            raise ConfigError(
                f"the node {own.name} cannot be a hub on the box {host}: a hub's name must match its box's host name",
                hint=f"set SOT_SELF_HOST={own.host} on that box, or link with --peer",
            )
        plugin = first.via or config_edit.DEFAULT
        # Other commands refuse a config with a plugin's table until that plugin is enabled.
        is_refused = plugin not in self.node.config.plugins and self.node.config.source(("plugin", plugin))
        if not is_refused:
            self._initialise()
        self._begin()
        if first.public_key:
            self._save_key()
        memo = self.memo
        before = LinkFacts.from_json(self.facts())
        if pinned := addresses.pin_inbox(before, added):
            self._set_inbox(pinned)
        self._save_link_table(before.peers)  # first, so that no stale grant or mark ever matches a new entry
        for peer in addresses.keep_own_hosts(before, added):
            peers_edit.put(shared_files, self._peers, peer)
        replaced = [self._put(peer, memo) for peer in added]
        edit = partial(config_edit.add, hub, listen, own_folder=own_folder, plugin=plugin)
        memo.added = sorted({*memo.added, *editing.edit(self.node.config, edit)})
        self._save_link_table(grants.with_entries(before.peers, added, own.user))
        if listen:
            memo.callers = sorted({*memo.callers, *(peer.name for peer in added)})
        if ssh:
            memo.ssh[first.name] = ssh
        if any(old and old.via != first.via for old in replaced):
            self._remove_unused(memo, peers.read(self._peers))
        memo.save(self._memo)
        if is_refused:
            self._initialise()
        self.node.reload()
        # Another plugin may lack a reload, and a login needs this shell's variables.
        self._needs_restart = first.via not in (None, config_edit.DEFAULT, endpoints.FALLBACK) or bool(
            first.via and first.address and node_variables.differing(self.node.record)
        )

    def _put(self, peer: peers.Peer, memo: Memo) -> peers.Peer | None:
        """Write an entry, in place of any with its key. Return the one that had its name."""
        for old in peers.read(self._peers):
            if old.public_key and old.public_key == peer.public_key and not old.is_called(peer.name):
                peers_edit.remove(shared_files, self._peers, old.name)
                memo.rename(old.name, peer.name)
                name, _, node = memo.inbox.partition("@")
                if old.is_called(node) and self.node.config.human_inbox == memo.inbox:
                    memo.inbox = f"{name}@{peer.name}"
                    self._set_inbox(memo.inbox)
        return peers_edit.put(shared_files, self._peers, peer)

    def grant(self, keys: dict[str, str]) -> None:
        """Let the links with these peers cover all boxes.

        :param keys: the public key that the user was shown, for each peer's name.
        """
        self._begin()
        entries = apply_grants(self._read_peers(), keys, self._own.user)
        if not keys.items() <= grants.granted_keys(entries).items():
            raise SotbusError("the peers file changed during linking", hint="run this command again")
        self._save_link_table(entries)
        self.node.reload()

    def mark_roaming(self, names: list[str]) -> None:
        """Mark these colleagues as often offline, besides those that are marked already."""
        self._begin()
        entries = self._read_peers()
        self._save_link_table(roaming.apply_marks(entries, [*names, *roaming.marked_names(entries)]))
        self.node.reload()

    def _save_link_table(self, entries: Sequence[peers.Peer]) -> None:
        """Write the grants and the roaming marks of these entries, and delete all others."""

        def save(config: editing.ConfigEdit) -> None:
            grants.save(entries, config)
            roaming.save(roaming.marked_names(entries), config)

        editing.edit(self.node.config, save)

    def remember(self, node: str, ssh: list[str]) -> None:
        """Record the ssh destination and the remote command that reach another spoke of this box's hub."""
        self._begin()
        memo, linked = self.memo, {peer.name for peer in peers.read(self._peers)}
        # The destination may have led to another host of a pool before, or to this spoke under a former name.
        memo.ssh = {name: way for name, way in memo.ssh.items() if way != ssh or name in linked} | {node: ssh}
        memo.save(self._memo)

    def _initialise(self) -> None:
        if not self._was_set_up:
            # Its exit status is ignored: a guest cannot claim the folder, and may have no hub in its config yet.
            init = [*installation.command(), "init"]
            subprocess.run(init, stdin=subprocess.DEVNULL, capture_output=True, check=False)

    def enter_pool(self, first: str, listen: str) -> None:
        """Write the key and the settings with which this box links to the other hosts of a login pool.

        :param first: the host that is the pool's hub.
        :param listen: the address to listen on, or ``""``.
        """
        self._begin()
        self._save_key()
        memo = self.memo
        added = editing.edit(self.node.config, partial(config_edit.add, first, listen))
        memo.added = sorted({*memo.added, *added})
        memo.save(self._memo)

    def leave_pool(self, names: Sequence[str]) -> None:
        """Remove these nodes, and the settings that are then unused, once the hosts that leave have no cards."""
        self._begin()
        self._remove(names)

    def find_route(self, name: str) -> SshRoute | None:
        """Return the route that ``sotbus on NAME`` takes, or None if it has none. Only for local callers."""
        boxes = OwnBoxes(self.node.box, autostart.make_node_client(self.node.client))
        with suppress(BadRequest):
            return None if boxes.is_this_box(name) else boxes.route(name)
        return None

    def may_log_in(self, entry: peers.Peer) -> bool:
        """Return whether the user may have an ssh login on a peer's box. Only for local callers."""
        return entry.same_user or entry.name in self.memo.ssh

    def remove(self, name: str) -> None:
        """Remove the node ``name`` from the peers file.

        Also remove each config setting that ``sotbus link`` added, unless a remaining peer needs it.
        """
        self._begin()
        self._remove([name])

    def _remove(self, nodes: Sequence[str]) -> None:
        memo, rest = self.memo, [peer for peer in self._read_peers() if not any(map(peer.is_called, nodes))]

        def remains(node: str) -> bool:
            return node not in nodes and may_reach(rest, node)

        if not may_reach(rest, memo.inbox.partition("@")[2]):
            self._reopen_inbox(memo)
        self._save_link_table(rest)
        self._remove_unused(memo, rest)
        for name in nodes:
            peers_edit.remove(shared_files, self._peers, name)
        if not (documents.read(self._peers).strip() or self._in_pool):  # a pool's node reloads unasked, and needs it
            remove_quietly(self._peers)
        names = {peer.name for peer in rest}
        memo.callers = sorted(names.intersection(memo.callers))
        memo.ssh = {node: way for node, way in memo.ssh.items() if remains(node)}
        memo.inbox_senders = list(filter(remains, memo.inbox_senders))
        memo.save(self._memo)

    def _remove_unused(self, memo: Memo, entries: Sequence[peers.Peer]) -> None:
        """Remove from the config and from ``memo`` the settings that links added and that these entries do not need."""
        by_default = [peer for peer in entries if peer.via in (None, config_edit.DEFAULT)]
        needed = {
            **{config_edit.plugin_setting(peer.via or config_edit.DEFAULT): True for peer in entries},
            config_edit.HUB_HOST: any(peer.role != Role.PEER for peer in entries),
            config_edit.LISTEN: any(not peer.address or peer.name in memo.callers for peer in by_default),
            config_edit.FOLDER: any(peer.role == Role.HUB for peer in entries),
        }
        if self._in_pool:
            needed |= dict.fromkeys((config_edit.PLUGIN, config_edit.HUB_HOST, config_edit.LISTEN), True)
        unused = {setting for setting in memo.added if not needed.get(setting)}
        # Remove the listen address even if the user set it: the last unlink closes the port.
        if self._listen and not (by_default or self._in_pool):
            unused.add(config_edit.LISTEN)
        editing.edit(self.node.config, partial(config_edit.remove, unused))
        memo.added = sorted(set(memo.added) - unused)

    # The person's inbox

    def inbox(self) -> dict[str, object]:
        return asdict(inbox_state.read(self.node, self.memo))

    def count_unread(self, name: str) -> int:
        return inbox_state.count_unread(self.node, name)

    def keep_inbox(self, senders: list[str]) -> None:
        """Give this box an inbox of its own unless it has one, and note that these nodes send to it."""
        self._begin()
        memo = self.memo
        state = inbox_state.read(self.node, memo)
        is_name_taken = state.configured != self.node.config.human_inbox
        if is_name_taken or not state.is_own:
            self._set_inbox(state.name)
        memo.inbox = memo.own_inbox = ""
        memo.inbox_senders = sorted({*memo.inbox_senders, *senders})
        memo.save(self._memo)

    def point_inbox(self, address: str) -> None:
        """Make this box send the person's mail to an inbox on another node."""
        self._begin()
        memo = self.memo
        memo.inbox, memo.own_inbox = address, inbox_state.read(self.node, memo).name
        self._set_inbox(address)
        memo.save(self._memo)

    def require_inbox(self, address: str) -> None:
        """Check that the running node sends the person's mail to this address."""
        status = InboxClient(autostart.make_node_client(self.node.client)).status()
        if status.address.lower() != address.lower():
            problem = status.trouble or f"the node uses the inbox {status.address} instead of {address}"
            raise SotbusError(problem, hint=status.hint or "run 'sotbus doctor' there")

    def _reopen_inbox(self, memo: Memo) -> None:
        """Undo :meth:`point_inbox`, unless the user has changed the setting since."""
        if memo.own_inbox and self.node.config.human_inbox == memo.inbox:
            self._set_inbox(memo.own_inbox)
        memo.inbox = memo.own_inbox = ""

    def _set_inbox(self, value: str) -> None:
        editing.edit(self.node.config, lambda config: config.set(("human", "inbox"), value))
        self._has_new_inbox = True
        self.node.reload()

    # The node

    def restart(self) -> list[str]:
        """Run the node with the changed link settings, setting it up first if necessary.

        Return notes for the user.
        """
        self._restarted, self._were_up = True, self._links_up()
        if self._was_set_up:
            self._apply()
            if node_steps.stops_at_logout(self.node):
                self._notes.append(node_steps.LINGER_NOTE)
            return self._notes
        plan = SetupPlan()
        libraries.install(plan)
        node_steps.install(plan, self.node, [], None)
        for step in plan.steps:
            step.apply()
        return [*self._notes, *plan.notes, "To connect your coding agents, run 'sotbus setup'."]

    def refresh(self) -> list[str]:
        """Make the node use the changed config and peers files if it is running. A stopped node is not started.

        Return notes for the user.
        """
        if not self._was_set_up:
            self.node.apply_rights()
        elif self.node.pid(recorded=True):
            self._apply()
        else:
            node_steps.record_config(self.node)
            self.node.apply_rights()  # one may have been started by hand, on another socket
        return self._notes

    def _apply(self) -> None:
        """Reload the node if only its peers have changed, so that mail on its other links goes on; else restart it."""
        if not self._needs_restart and node_steps.is_current(self.node):
            with suppress(SotbusError):
                if self.node.apply_rights():
                    return
        node_steps.restart(self.node)

    def round_trip(self, name: str, wait_s: float) -> float:
        """Wait until this box's node is connected to the peer ``name``, and return the round-trip time in seconds.

        *Errors*: SotbusError if the peer has not answered after ``wait_s`` seconds, or needs the user's help.
        """
        deadline = time.monotonic() + wait_s
        while True:
            [peer] = autostart.make_node_client(self.node.client).call(PeersRequest(name)).peers
            if peer.state == LinkState.UP:
                return peer.round_trip_s or 0.0
            needs_login = bool(peer.hint) and not peer.cause  # a key is refused until the other node has reloaded
            if needs_login or time.monotonic() >= deadline:
                hint = peer.hint and f"{peer.hint.partition(THEN)[0]}{THEN}run this command again"
                if not hint and (not peer.address or endpoints.can_dial(peer.address)):
                    hint = "check the address and the firewall, or use --address and --port"
                raise SotbusError(f"no answer from {name}: {peer.detail}", hint=hint)
            time.sleep(POLL_S)

    def contact(self, names: Sequence[str], wait_s: float) -> list[PeerStatus]:
        """Greet those of these peers that are connected within ``wait_s`` seconds. Only for local callers."""
        wait_until(lambda: self._links_up().issuperset(names), wait_s)
        found = []
        for name in sorted(self._links_up().intersection(names)):
            with suppress(SotbusError):
                found += autostart.make_node_client(self.node.client).call(PeersRequest(name)).peers
        return [status for status in found if status.state == LinkState.UP]

    def await_dials(self, names: Sequence[str], wait_s: float) -> list[LinkStatus]:
        """Wait for the first dial to these peers, and return the links that are down. Only for local callers."""

        def find_down() -> list[LinkStatus]:
            return [link for link in self._links() if link.node in names and not link.up]

        wait_until(lambda: all(link.why or not link.address for link in find_down()), wait_s)
        return find_down()

    def await_others(self, wait_s: float) -> None:
        """Wait at most ``wait_s`` seconds for the links that were up before :meth:`restart` to reconnect."""
        wait_until(lambda: self._were_up <= self._links_up(), wait_s)

    def new_names(self) -> dict[str, str]:
        """Return the names under which renamed peers answer this box's node, by their names in the peers file."""
        return {link.node: link.answers_as for link in self._links() if link.answers_as}

    def held_for(self, name: str) -> int:
        """Return the number of messages that this box's node holds for a peer; 0 if the node is not running."""
        return sum(link.held.count for link in self._links() if link.node == name and link.held)

    def is_up(self, name: str) -> bool:
        return name in self._links_up()

    def list_other_inboxes(self) -> list[str]:
        """Return the names of the user's other boxes that answer, and have an inbox of their own."""
        with suppress(SotbusError):
            found = autostart.make_node_client(self.node.client).call(NeedsRequest(ASK_S), 2 * ASK_S)
            return [box.box for box in found.boxes if box.has_inbox]
        return []

    def _links_up(self) -> set[str]:
        return {link.node for link in self._links() if link.up}

    def _links(self) -> list[LinkStatus]:
        with suppress(SotbusError):
            if status := autostart.make_node_client(self.node.client).call(StatusRequest()).status:
                return status.links
        return []

    def commit(self) -> None:
        if self._has_new_inbox and self._in_pool:  # only now, because the other hosts' changes cannot be undone
            pool_stamp.renew(self.node.box.declared_host, self.node.record)
        if self._listen:  # the node holds its port now
            port_marks.clear(probes.DEFAULT_PORTS)
        self._undo.pop_all()
        self._has_begun = self._has_new_inbox = False
        self._restarted, self._was_set_up = False, self.node.is_recorded
        self._lock.close()

    def close(self) -> None:
        """Undo this run's changes unless they were committed, and release the lock and any test port.

        Undoing restores the files. It also runs the node with them, or removes its setup if this run set it up.
        """
        with self._lock, self._probes:
            restarted, self._restarted = self._restarted, False
            self._has_begun = self._has_new_inbox = False
            with self._undo:
                if restarted and not self._was_set_up:
                    node_steps.forget(self.node)
            if restarted and self._was_set_up:
                self._apply()

    def _begin(self) -> None:
        """Lock out other runs of ``sotbus link``, and remember the current files so that :meth:`close` can restore
        them.
        """
        if self._has_begun:
            return
        os.makedirs(os.path.dirname(self._memo), 0o700, exist_ok=True)
        try:
            lock = acquire(shared_files, f"{self._memo}.lock", exclusive=True, bound_s=LOCK_WAIT_S, polling=True)
        except LockTimeoutError:
            raise SotbusError("another 'sotbus link' is changing this box", hint="try again when it is done") from None
        self._lock.callback(lock.release)
        self._has_begun = True
        self.node.reload()  # another run may have changed the grants while the user read the plan
        self._notes += self.node.merge_stored_config()  # it stays merged if the link fails
        # They are restored in reverse order.
        for path in (self._memo, self._key_file, self._peers, self._config):
            self._undo.callback(_restore, path, _content(path))

    def _save_key(self) -> None:
        if not os.path.lexists(self._key_file):
            key_file.create(self._key_file, lambda: self._key)
        if key_file.load_key_pair(self._key_file).public != self._key.public:
            raise SotbusError("the node's key changed during linking", hint="run this command again")


def _content(path: str) -> bytes | None:
    with suppress(FileNotFoundError):
        return read_whole(path)
    return None


def _restore(path: str, content: bytes | None) -> None:
    if content is None:
        remove_quietly(path)
    elif content != _content(path):
        documents.write_bytes(path, content)
