"""The steps of ``sotbus link`` and ``sotbus unlink``, from connecting over ssh to testing the new link."""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace

from sotbus.admin.link import endpoints, grants, inbox_rights, planning, probes, report, selection, ssh, survey
from sotbus.admin.link.facts import Change, LinkFacts, may_reach
from sotbus.admin.link.local import LocalBox, NodeStarter
from sotbus.admin.link.planning import DialRoute, Options
from sotbus.admin.link.remote_command import SshRoute
from sotbus.admin.link.side import Side
from sotbus.admin.link.single_inbox import SingleInbox
from sotbus.admin.link.transports import LinkTransport
from sotbus.config import loader
from sotbus.config.config_edit import DEFAULT
from sotbus.config.peers import Peer
from sotbus.config.pool_cards import require_removable
from sotbus.errors import SotbusError
from sotbus.machine import ssh_command
from sotbus.machine.text import counted
from sotbus.wire.boxes import is_plain_word
from sotbus.wire.kinds import Role
from sotbus.wire.resolve.nodes import may_select

UP_S = 15.0
"""How long a new link may take to come up."""

LOGIN_UP_S = 100.0
"""The same for a plugin's transport, which may have to log in."""

OTHERS_S = 10.0
"""How long to wait for the other links of a restarted node. The peers that dial it pause before reconnecting."""

Confirm = Callable[[bool], bool]
"""Asks whether to go on, and raises if not. Given True, it also offers all boxes, and returns that choice."""


@dataclass
class Pairing:
    """One run of ``sotbus link`` or ``sotbus unlink``. *Errors* of all methods: SotbusError.

    :param stack: closes the ssh connections.
    :param say: shows a line, which may contain text from another box.
    """

    local: LocalBox
    stack: ExitStack
    say: Callable[[str], None]
    confirm: Confirm

    def __post_init__(self) -> None:
        self.here = Side.of(self.local)

    def link(self, destination: str, command: str, options: Options) -> None:
        here = self.here
        here.do("require_control")
        if options.via not in ("", DEFAULT):
            self.local.transport(options.via)  # fail before the login
        named, way = self._connect(destination, command, options)
        there = self._go_on(named, *named.ssh) if named.ssh else named
        planning.check_distinct(here.facts, there.facts)
        if options.inbox and planning.are_foreign(here.facts, there.facts, options):
            raise inbox_rights.not_own(there.facts.name)
        spoke = planning.spoke_of_another(here.facts, there.facts, options)
        if spoke is None:
            if named.facts.hub_entry and named.facts.hub_entry == named.facts.entry_for(there.facts):
                self._remember(named)
                inbox = self._plan_inbox(named, there, options)
            else:
                inbox = self._plan_inbox(there, None, options)
            self._pair(here, there, options, way, inbox)
            return
        joining = [side for side in (here, there) if not side.facts.hub_entry]
        if not joining and (entry := here.facts.hub_entry):
            is_up = self.local.is_up(entry.name)
            if is_up or here.facts.in_pool:
                self.say(f"{here.facts.name} and {there.facts.name} are already linked through the hub {entry.host}.")
                if not is_up:
                    self.say(f"This box is not connected to it; run 'sotbus doctor'. {_if_gone(entry, here.facts)}.")
                self._remember(there)
                if options.inbox:
                    hub = self._reach_hub(there.facts, [], way, options)  # only it knows what it forwards
                    inbox = self._plan_inbox(there, hub, options)
                    self._show_plan([], inbox)
                    self.confirm(False)
                    self._show(self._change([], inbox))
                return
            spoke, joining = there.facts, [here]  # the hub may have unlinked this box while it was off
        names = " and ".join(side.facts.name for side in joining)
        self.say(f"The hub of {spoke.name} is {spoke.hub_host}; linking {names} with it.")
        hub = self._reach_hub(spoke, joining, way, options)
        inbox = self._plan_inbox(there, hub, options)
        for side in joining:
            with_inbox = inbox if side is joining[-1] else None
            if side is here:  # the nickname was meant for the box that the user named, not for its hub
                self._pair(here, hub, replace(options, nickname=None), way, with_inbox)
            else:
                self._pair(hub, side, options, None, with_inbox)
            for changed in (hub, side):
                changed.refresh_facts()
        self._remember(there)

    def _connect(self, destination: str, command: str, options: Options) -> tuple[Side, list[str]]:
        """Log in to the box that the user named. Also return the ssh destination and remote command of that login.

        ``--inbox`` changes boxes that are linked already, whose names need not be ssh destinations. So if ssh does not
        reach such a name, this takes the route of ``sotbus on``.
        """
        route = self.local.find_route(destination) if options.inbox and not options.via else None
        if route and not route.onward and _is_same_login(destination, route.destination):
            route = None
        try:
            connection = ssh.connect(destination, command, is_guess=route is not None, say=self.say)
            return self.stack.enter_context(connection), [destination, command]
        except SotbusError as error:
            if route is None:
                raise
            self.say(f"  {error}")
        if route.onward:
            return self.stack.enter_context(ssh.connect_through_hub(route, self.say)), [
                route.destination,
                route.program,
            ]
        way = [route.destination, command or route.program]
        return self.stack.enter_context(ssh.connect(*way, is_guess=route.is_guess, say=self.say)), way

    def _remember(self, spoke: Side) -> None:
        """Record the way to another spoke of this box's hub for ``sotbus on``, if it is the user's own."""
        if spoke.ssh and all(side.facts.hub_entry and side.facts.hub_entry.same_user for side in (self.here, spoke)):
            self.here.do("remember", spoke.facts.name, spoke.ssh)
            self.here.do("commit")

    def _plan_inbox(self, named: Side, hub: Side | None, options: Options) -> SingleInbox | None:
        """Find the boxes that ``--inbox`` changes. Return None without that option."""
        if not options.inbox:
            return None
        inbox = SingleInbox(self.here, named, hub, self.local.memo.ssh)
        for first in list(inbox.senders):
            for entry in filter(None, map(first.facts.entry_called, inbox.left_out(first))):
                if side := self._try(entry, *first.ssh, onward=entry.host):
                    inbox.include(side, first)
        return inbox

    def _go_on(self, there: Side, destination: str, command: str) -> Side:
        """Return the box at a destination. If that is a login pool, go on to the host that was linked through it."""
        used = [name for name, way in self.local.memo.ssh.items() if way[0] == destination]
        entry = next((peer for peer in self.here.facts.peers if peer.via and peer.name in used), None)
        if entry is None or self.here.facts.entry_for(there.facts):
            return there
        self.say(f"{destination} led to {there.facts.name}, but was linked as {entry.name}.")
        if linked := self._try(entry, destination, command, onward=entry.host):
            return linked
        raise SotbusError(
            f"cannot reach {entry.name} through {destination}; nothing was changed",
            hint=f"if {entry.host} is gone or was renamed, run 'sotbus unlink --local {entry.name}' and link again",
        )

    def _reach_hub(self, spoke: LinkFacts, joining: list[Side], way: list[str], options: Options) -> Side:
        entry = spoke.hub_entry or Peer(spoke.user, spoke.hub_host, "")
        hub = self._reach(entry, self._ways_to(entry, way[1]))
        if hub is None and spoke is not self.here.facts:
            hub = self._try(entry, *way, onward=entry.host)
        if hub is None or hub.facts.hub_host not in ("", hub.facts.host.lower()):
            flag = " --roaming" if options.roaming else ""
            steps = (
                f"on {side.facts.host} run 'sotbus link {entry.user}@{entry.host}{flag}', "
                f"or on {entry.host} run 'sotbus link {side.facts.user}@{side.facts.host}{flag}'"
                for side in joining
            )
            remedy = "; ".join(steps) or "--inbox needs a login there; run 'sotbus link' with a destination for it"
            linked = (side.facts for side in joining if side.facts.hub_entry)
            raise SotbusError(
                f"cannot reach the hub {entry.name} with ssh; nothing was changed",
                hint=f"{remedy}. {_if_gone(entry, spoke, *linked)}",
            )
        if entry.address and endpoints.can_dial(entry.address):
            hub.hosts.append(endpoints.split(entry.address)[0])
        return hub

    def _ways_to(self, entry: Peer, command: str) -> list[list[str]]:
        """Return the ``[ssh destination, remote command]`` pairs with which to try to log in to the box of a peer."""
        if remembered := self.local.memo.ssh.get(entry.name):
            return [remembered]
        hosts = [entry.host]
        if entry.address and endpoints.can_dial(entry.address):
            hosts.append(endpoints.split(entry.address)[0])
        return [[f"{entry.user}@{host}", command] for host in dict.fromkeys(hosts)]

    def _reach(self, entry: Peer, ways: Iterable[list[str]]) -> Side | None:
        """Try each ssh destination in ``ways``, and return the first connection to the node that ``entry`` describes.

        Return None if no destination has that node.
        """
        return next(filter(None, (self._try(entry, *way) for way in ways)), None)

    def _try(self, entry: Peer, destination: str, command: str, *, onward: str = "") -> Side | None:
        """Connect as :func:`ssh.connect` does. Return None, and say why, unless that reaches the node of ``entry``."""
        try:
            connection = ssh.connect(destination, command, is_guess=True, say=self.say, onward=onward)
            side = self.stack.enter_context(connection)
        except SotbusError as error:
            self.say(f"  {error}")
            return None
        if entry.public_key == side.facts.public_key if entry.public_key else entry.is_called(side.facts.name):
            return side
        differs = "key" if entry.public_key else "name"
        self.say(f"  the node there, {side.facts.name}, does not have the {differs} of {entry.name}")
        return self._try(entry, destination, command, onward=entry.host) if entry.via and not onward else None

    def _try_through(self, hub: Side, entry: Peer) -> Side | None:
        """Connect to a peer of ``hub`` by the route of ``sotbus on``. Return None, and say why, if that fails."""
        destination, command = hub.ssh
        route = SshRoute(entry.host, hub.facts.host, destination, command, onward=entry.name)
        try:
            return self.stack.enter_context(ssh.connect_through_hub(route, self.say))
        except SotbusError as error:
            self.say(f"  {error}")
            return None

    def _find_routes(
        self, first: Side, second: Side, options: Options, way: list[str] | None
    ) -> tuple[dict[str, DialRoute], LinkTransport | None]:
        """Choose the transport, which is None for the default one, and find the routes over it."""
        known = first.facts.entry_for(second.facts)
        wants_port = bool(options.address or options.port)
        via = options.via or (known.via if known and known.via and not wants_port else "")
        if via in ("", DEFAULT):
            routes = survey.routes(first, second, options)
            if routes or via or wants_port or planning.are_foreign(first.facts, second.facts, options):
                return routes, None
            self.say(f"Neither {first.facts.name} nor {second.facts.name} can connect to a port of the other.")
            via = endpoints.FALLBACK
        if way is None:
            again = shlex.join(["sotbus", "link", second.ssh[0] if second.ssh else "HOST", "--via", via])
            raise SotbusError(
                f"a link over {via} must be made from one of its two boxes; nothing was changed",
                hint=f"run 'sotbus link' on one of them, or link this box itself: {again}",
            )
        if not options.via and not (known and known.via):
            self.say(f"The link can run over {via} instead, which needs no open port.")
        transport = self.local.transport(via)
        return survey.plugin_routes(first, second, transport, way), transport

    def _pair(
        self, first: Side, second: Side, options: Options, way: list[str] | None, inbox: SingleInbox | None
    ) -> None:
        """Link two boxes.

        :param way: the ssh destination and the remote command that the user gave; None if ``first`` is not this box.
        """
        planning.check_distinct(first.facts, second.facts)
        for side in (first, second):
            side.do("require_control")
        if first is self.here:
            first.hosts = [os.uname().nodename, second.client_address]
            if endpoints.is_ip(second.server_address):  # behind a jump host, the client address is the jump host's
                first.hosts.append(probes.source_address(second.server_address))
        reason = planning.why_peers(first.facts, second.facts, options)
        same_folder = not reason and survey.share_folder(first, second)
        routes, transport = self._find_routes(first, second, options, way)
        if transport and way and options.nickname is None and second.title == way[0]:
            options = replace(options, nickname=planning.nickname_from(way[0], first.facts, second.facts))
        changes = planning.plan(
            first.facts, second.facts, routes, options, same_folder=same_folder, transport=transport
        )
        halves = [(first, changes[0]), (second, changes[1])]
        if reason:
            self.say(f"The nodes will be linked as peers, because {reason}.")
            if not planning.are_foreign(first.facts, second.facts, options):
                self._say_how_to_change_hubs(first.facts, second.facts)
        self._show_plan(halves, inbox)
        is_plain = not all(change.entry.all_boxes for change in changes)
        if self.confirm(is_plain and all(grants.can_offer(side.facts, [change.entry]) for side, change in halves)):
            self._pair(first, second, replace(options, all_boxes=True), way, inbox)
            return
        notes = self._change(halves, inbox, transport, (way if transport else None) or second.ssh)
        self.say(f"Linked {first.facts.name} and {second.facts.name}. Check it at any time with 'sotbus peers'.")
        self._show(notes)

    def _show_plan(self, halves: Sequence[tuple[Side, Change]], inbox: SingleInbox | None) -> None:
        changes = dict(halves)
        if inbox:
            inbox.check_rights(changes)
        for side in dict.fromkeys([*changes, *(inbox.sides if inbox else ())]):
            lines = list(inbox.describe(side)) if inbox else []
            self._show(report.describe(side.facts, changes.get(side), side.title, lines))

    def _change(
        self,
        halves: Sequence[tuple[Side, Change]],
        inbox: SingleInbox | None,
        transport: LinkTransport | None = None,
        way: Sequence[str] = (),
    ) -> list[str]:
        """Change all boxes or none. Return notes for the user.

        :param halves: the two ends of the link; empty if only the inbox changes.
        :param way: the ssh destination and the remote command to record for this box's new peer.
        """
        changes = dict(halves)
        others = [side for side in inbox.sides if side not in changes] if inbox else []
        sides = [*changes, *others]
        try:
            # The hub is first, so that it claims a shared comm folder; the listener starts before it is dialled.
            for side, change in sorted(halves, key=lambda half: half[1].entry.role == Role.HUB):
                side.add(change, way if side is self.here else ())
            if inbox:
                inbox.write()
            ends = sorted(changes, key=lambda side: (not changes[side].listen, bool(changes[side].entry.address)))
            notes = [f"- On {side.facts.host}: {note}" for side in (*ends, *others) for note in side.restart()]
            for side, change in halves:
                self._round_trip(side, change.entry, LOGIN_UP_S if transport else UP_S)
            if halves:
                notes += _restart_warnings(halves, transport)
            if inbox:
                inbox.verify()
                notes.insert(0, f"Your inbox is {inbox.address}. Read it here with 'sotbus poll'.")
            for side in reversed(sides):
                side.do("commit")
        except SotbusError:
            self._undo(*sides)
            raise
        for side in sides:
            side.do("await_others", OTHERS_S)
        for box in self.local.list_other_inboxes() if inbox else ():
            if is_plain_word(box):
                notes.append(
                    f"{box} still has an inbox of its own. To read its mail here, run 'sotbus link {box} --inbox'."
                )
        return notes

    def _say_how_to_change_hubs(self, spoke: LinkFacts, other: LinkFacts) -> None:
        if spoke.hub_entry and not self.local.is_up(spoke.hub_entry.name):
            self.say(
                f"The hub {spoke.hub_host} is not connected. If it is gone for good, {planning.way_out(spoke)}, undo "
                f"any link as peers with 'sotbus unlink {other.name}', and link again."
            )

    def _undo(self, *sides: Side) -> None:
        for side in sides:
            try:
                side.do("close")
                self.say(f"Restored the previous settings of {side.facts.name}.")
            except SotbusError as error:
                self.say(f"Could not confirm that {side.facts.name} is restored ({error}); run 'sotbus doctor' there.")

    def _round_trip(self, side: Side, entry: Peer, wait_s: float) -> None:
        seconds = side.round_trip(entry.name, wait_s)
        self.say(report.round_trip(side.facts.name, entry.name, seconds))

    def _show(self, lines: Iterable[str]) -> None:
        for line in lines:
            self.say(line)

    def unlink(self, node: str, destination: str | None, command: str) -> str:
        """Remove the link with ``node`` on this box, and also on the other box if ssh can reach it.

        Return what somebody must still do on the other box, or ``""`` if that was reached.

        :param destination: the ssh destination of the other box. If None, the one that ``sotbus link`` saved is used,
            or else one is guessed if both nodes belong to the same user. If ``""``, only this box is changed.
        """
        here, new_names = self.here, self.local.new_names()
        entry = selection.select(here.facts.peers, node, self.local.memo.ssh, new_names)
        require_removable(loader.config_folder(os.environ), self.local.node.box.declared_host, entry.name)
        if destination is not None:
            ways = [[destination, command]] if destination else []
        elif self.local.may_log_in(entry):
            ways = [[way[0], command or way[1]] for way in self._ways_to(entry, command)]
            if entry.name in new_names and may_select(node, new_names[entry.name]):  # the user gave the new name
                ways.append([f"{entry.user}@{node.removeprefix(f'{entry.user}.')}", ways[0][1]])
        else:
            ways = []
        there = self._reach(entry, ways)
        halves = [(here, entry.name)]
        if there and (own_entry := there.facts.entry_for(here.facts)):
            halves.append((there, own_entry.name))
        cut_off = [sender for side, name in halves for sender in self._reach_senders(side, name, there)]
        for side, name in halves:
            self.say(f"On {side.facts.name} ({side.title}): remove {name} and any settings that no other link needs.")
            if (removed := side.facts.entry_called(name)) and removed.all_boxes:
                self.say(f"  No box of {removed.user} will reach yours through it.")
                for peer in _without(side.facts, name):
                    if peer.user == removed.user:
                        self.say(f"  {peer.name} keeps its own link, until you run 'sotbus unlink {peer.name}'.")
            if held := side.held_for(name):
                self.say(
                    f"  {counted(held, 'message')} held for it will be returned undelivered; see 'sotbus held' there."
                )
            state = side.inbox()
            if state.is_linked and not may_reach(_without(side.facts, name), state.node):
                self.say(f"  It gets its own inbox back, instead of {state.configured}.")
        for side in cut_off:
            self.say(f"On {side.facts.name} ({side.title}): give it its own inbox back.")
        self.confirm(False)
        for side in cut_off:  # first, so that the command can be repeated if this fails
            side.do("keep_inbox", [])
            side.do("commit")
            self._refresh(side)
        by_hand = f"To finish, run 'sotbus unlink --local {here.facts.name}' on {entry.host}."
        if entry.is_colleague:
            by_hand = (
                f"To remove their side, {entry.user} runs 'sotbus unlink --local {here.facts.name}' on {entry.host}."
            )
        for side, name in halves:
            try:
                side.do("remove", name)
                side.do("commit")  # the entry stays removed even if the node does not start again
                self._refresh(side)
            except SotbusError as error:
                error.hint = error.hint if side is here else by_hand
                raise
            self.say(f"Removed {name} from {side.facts.name}.")
        if not (entry.public_key or entry.via):  # known by a certificate, which the transport's servers check
            self.say(f"The servers still accept the certificate of {entry.name}.")
            self.say("To revoke it, reload them with the output of 'sotbus config server'.")
        return "" if there else by_hand

    def _refresh(self, side: Side) -> None:
        for note in side.refresh():
            self.say(f"- On {side.facts.host}: {note}")

    def _reach_senders(self, home: Side, peer: str, there: Side | None) -> Iterator[Side]:
        """Connect to the third boxes that reach the inbox on ``home`` only through ``peer``. Name any that fail.

        :param there: the other end of the link that is being removed. Without it, no login is tried.
        """
        for node in home.inbox().senders:
            if node == peer or may_reach(_without(home.facts, peer), node):
                continue
            side = None
            if there:
                if not (entry := (there if home is self.here else self.here).facts.entry_called(node)):
                    continue  # it has left the hub, and got its inbox back then
                side = self._reach(entry, self._ways_to(entry, there.ssh[1]))
                side = side or self._try_through(there, entry)
            if side is None:
                self.say(
                    f"{node} will no longer reach your inbox on {home.facts.host}. On that box, set "
                    "inbox = \"human\" under [human] in the config, and run 'sotbus node restart'."
                )
            elif side.inbox().node == home.facts.name:
                yield side


def _is_same_login(first: str, second: str) -> bool:
    """Check whether two ssh destinations mean one account. A refused login must not be repeated."""
    one, other = ssh_command.settings(first), ssh_command.settings(second)
    return all(one.get(name) == other.get(name) for name in ("user", "hostname", "port", "proxyjump", "proxycommand"))


def _without(box: LinkFacts, name: str) -> list[Peer]:
    return [peer for peer in box.peers if not peer.is_called(name)]


def _if_gone(hub: Peer, *spokes: LinkFacts) -> str:
    """Say how these boxes leave a hub that no longer exists."""
    return f"If {hub.host} is gone for good, {' and '.join(map(planning.way_out, spokes))}, and link again"


def _restart_warnings(halves: Sequence[tuple[Side, Change]], transport: LinkTransport | None) -> Iterator[str]:
    """Warn if nothing will start the hub's node after a reboot."""
    for (hub, _), (_, of_spoke) in (halves, halves[::-1]):
        if of_spoke.entry.role != Role.HUB or (starts_by := hub.starts_by()) == NodeStarter.UNIT:
            continue
        link_starts_node = transport and transport.method.starts_node and of_spoke.entry.address
        if not (starts_by == NodeStarter.AUTOSTART and link_starts_node):
            yield f"- {report.reboot_warning(hub.facts.host)}"
