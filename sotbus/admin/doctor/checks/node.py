"""The check of this box's node: that it runs where one is needed, and reaches its hub."""

from __future__ import annotations

import os
import shlex

from sotbus.admin.doctor.boxes import hand_over_fault, roaming_remedy
from sotbus.admin.doctor.check import Check, CheckStatus, NotChecked, fault, ok, some, warning
from sotbus.admin.doctor.checks.hooks import programs_with_hooks
from sotbus.admin.doctor.checks.node_start import misplaced, obstacle
from sotbus.admin.doctor.place import Place
from sotbus.client.connection import RESTART_HINT
from sotbus.client.served_folder import SECOND_NODE
from sotbus.client.session.autostart import start_hint
from sotbus.client.session.relay import has_boxes
from sotbus.config.loader import setup_record
from sotbus.errors import SotbusError
from sotbus.folder.lock import manager_record
from sotbus.folder.settings import ENDPOINT
from sotbus.machine import NO_NODE, system
from sotbus.machine.text import clock_difference, counted
from sotbus.machine.times import DAY_S
from sotbus.wire.boxes import BoxesRequest, ContactOutcome
from sotbus.wire.edits import EditsRequest
from sotbus.wire.kinds import Role
from sotbus.wire.message import shown
from sotbus.wire.operations import PeersRequest
from sotbus.wire.results import LinkStatus

NONE_NEEDED = "no node is running; none is needed"
SERVE = "run 'sotbus serve'" if system.may_run_node() else NO_NODE
ROLES = "run 'sotbus keys trust NAME --role ROLE' on one of the two boxes"
STUCK_UP_S = 3600.0
"""Seconds after which held mail counts as stuck if the link to its peer is up. If the link is down, it takes a day."""

LINKS = "run 'sotbus node' for details"
RETRIES = "fix this; the node keeps retrying, and needs a restart only if its config changes"
FOLDER = "check that the folder exists and that its mount responds; the node then recovers automatically"
AGAIN = "check the node's log, stop the node, then run 'sotbus serve'"

MAX_CLOCK_DIFFERENCE_S = 30.0
"""The largest difference from a peer's clock that gets no warning. Delivery does not depend on the clocks."""


def node(place: Place) -> Check:
    """Check that the node runs or could start, and that its peers file is valid.

    Also check the links to the peers in the view. One that is down is only a warning if it is a colleague's node, which
    the user cannot start.
    """
    if misnamed := next((link for link in place.node.links if link.misnamed), None):
        problem, _, remedy = misnamed.why.rpartition("; ")
        return fault(f"running (pid {place.node.pid}), but the link to {misnamed.node} is not used: {problem}", remedy)
    found = (place.node.status and misplaced(place)) or _check_running(place)
    if place.node.absent:
        found = obstacle(place, is_needed=found.status == CheckStatus.FAULT) or found
    if found.status == CheckStatus.FAULT and not any(link.hint for link in place.node.links):
        return found
    in_view = {peer.name for peer in place.peers if peer.in_view}
    down = [link for link in place.node.links if link.node in in_view and not link.up]
    if found.status == CheckStatus.FAULT:  # about one link, which must not hide the others
        others = ", ".join(link.node for link in down if link.node != found.down_peer)
        return fault(f"{found.text}; also down: {others}", found.remedy) if others else found
    if down:
        return _report_down(place, down)
    if stuck := next((link for link in place.node.links if link.hint), None):  # a colleague's
        return warning(f"running (pid {place.node.pid}), link to {stuck.node} down: {stuck.why}", stuck.hint)
    away = [f"{link.node} ({link.why})" for link in place.node.links if link.role == Role.LINK and not link.up]
    if away and not found.remedy:
        return warning(
            shown(f"running (pid {place.node.pid}), but no mail reaches a sot-comm box that is down: {some(away)}"),
            "check that its sotd runs and can log in here with ssh; a box that stays away is forgotten after a day",
        )
    return found


def _report_down(place: Place, down: list[LinkStatus]) -> Check:
    """Report the peers in the view that are down."""
    names = [link.node for link in down]
    reasons = "; ".join(dict.fromkeys(link.why or "no link" for link in down))
    text = f"running (pid {place.node.pid}), but {', '.join(names)} {'are' if names[1:] else 'is'} down: {reasons}"
    if all(_is_colleague(place, name) for name in names):
        return warning(text, "run 'sotbus peers' for advice on each link")
    return fault(
        text,
        "start each one's node, and run 'sotbus doctor' there; if a box is often switched off, "
        + roaming_remedy(names, place.box.declared_host),
    )


def _is_colleague(place: Place, name: str) -> bool:
    """Check whether a peer is another person's node. *Errors*: ConfigError."""
    return any(peer.name == name and peer.is_colleague for peer in place.peers)


def hub_obstacle(place: Place, text: str) -> Check | None:
    """Ask the hub of a guest that cannot append whether it would file that guest's mail. Return what prevents it.

    Return None also if the hub does not say. ``text`` begins the finding.
    """
    if place.node.status is None:
        return None
    try:
        boxes = place.node_client.call(BoxesRequest(hub_only=True))
    except SotbusError:  # the node check reports a node that does not answer
        return None
    for hub in boxes.contacts:
        if hub.outcome == ContactOutcome.DOWN:
            silent = f"{text}, and its hub {hub.node} does not answer: {hub.detail}"
            return fault(silent, hub.hint or f"run 'sotbus doctor' on {hub.node}")
        if hub.report is not None and (finding := hand_over_fault(boxes.own, boxes.role, hub.report)):
            return fault(f"{text}; {finding.text}", finding.remedy)
    return None


def node_config(place: Place) -> Check:
    """Warn if the config or the peers file has an edit that the running node has not applied."""
    if place.node.status is None or place.node.version_problem:
        raise NotChecked("no node of this release is running (see node)")
    try:
        edits = place.node_client.call(EditsRequest())
    except SotbusError as error:  # other checks report an invalid file, and a node that does not answer
        raise NotChecked(f"the node cannot compare its files: {error}") from error
    changed = [*edits.settings, *(f"the peer {name}" for name in edits.peers)]
    if changed:
        return warning(shown(f"the running node has not applied the edit of {some(changed)}"), RESTART_HINT)
    return ok("the node runs with the present config and peers file")


def link_clocks(place: Place) -> Check:
    """Warn if a connected peer's clock differs much from this box's. The node asks the peers for their time."""
    if not any(link.up for link in place.node.links) or place.node.version_problem:
        raise NotChecked("no link is up")
    try:
        peers = place.node_client.call(PeersRequest()).peers
    except SotbusError as error:
        raise NotChecked(f"cannot contact the peers: {error}") from error
    known = {peer.node: peer.clock_ahead_s for peer in peers if peer.clock_ahead_s is not None}
    if not known:
        raise NotChecked("no peer reported its time")
    if wrong := [
        f"the clock of {node} is {clock_difference(ahead_s)}"
        for node, ahead_s in known.items()
        if abs(ahead_s) > MAX_CLOCK_DIFFERENCE_S
    ]:
        text = f"{some(wrong)}; times in receipts are off by as much"
        return warning(text, "on the box whose clock is wrong, run: timedatectl set-ntp true")
    return ok(f"within {MAX_CLOCK_DIFFERENCE_S:g}s of {counted(len(known), 'peer')}")


def held_mail(place: Place) -> Check:
    """Warn if mail has waited unusually long for another node."""
    if not place.node.links:
        raise NotChecked("no links")
    held = [(link, link.held) for link in place.node.links if link.held is not None]
    if stuck := [
        f"{link.node}: {mail.describe()}" for link, mail in held if mail.oldest_s > (STUCK_UP_S if link.up else DAY_S)
    ]:
        return warning(
            shown(some(stuck)), "run 'sotbus peers' to check the link, and 'sotbus held' to list or cancel it"
        )
    return ok(f"{counted(sum(mail.count for _, mail in held), 'message')} held for other nodes")


def _check_running(place: Place) -> Check:
    """Check that the node is running and connected to its hub (the box that forwards its mail), if it needs to be.

    A stopped node passes if the config has no ``[topology]`` settings. It also passes if this box has no links and
    appends directly to the inboxes in a shared home folder. It always fails if an agent has sotbus's hooks installed,
    because only the node wakes agents.
    """
    view = place.node
    if view.problem:
        return fault(view.problem, AGAIN)
    if view.version_problem:
        return fault(view.version_problem, RESTART_HINT)
    if view.folder_trouble:
        return fault(f"running (pid {view.pid}), but its comm folder has a problem: {view.folder_trouble}", FOLDER)
    if view.transport_faults:
        return fault(f"running (pid {view.pid}), but its transport reports: {view.transport_faults[0]}", RETRIES)
    clash = next((link for link in view.links if link.clash), None)
    if clash is not None:
        return fault(f"running (pid {view.pid}), link to {clash.node}: {clash.clash}", ROLES)
    if stuck := next((link for link in view.links if link.hint and not _is_colleague(place, link.node)), None):
        text = f"running (pid {view.pid}), link to {stuck.node} down: {stuck.why}"
        return fault(text, stuck.hint, down_peer=stuck.node)
    wrong = next((link for link in view.links if link.fault), None)
    if wrong is not None:
        return fault(f"running (pid {view.pid}), link to {wrong.node}: {wrong.fault}", LINKS)
    if view.absent and system.may_run_node() and programs_with_hooks(place):
        record = setup_record(place.environ, place.box.declared_host)
        return fault("hooks are installed but no node is running, so idle agents are not woken", start_hint(record))
    if not place.topology.configured:
        if view.absent:
            return ok(NONE_NEEDED if system.may_run_node() else NO_NODE)
        return ok(_describe_running(place))
    if view.strange:
        raise NotChecked(f"a daemon is running but does not report its status: {view.strange}")
    if place.topology.names(place.box.declared_host):
        return _check_hub(place)
    if view.hub is None and files_itself(place) and not _is_linked(place) and not _has_peer(place, Role.HUB):
        if view.absent:
            return ok(f"{NONE_NEEDED}: this box files its mail directly")
        return ok(f"{_describe_running(place)}; no hub is configured or needed: this box files its mail directly")
    return way_to_hub(place)[1]


def _check_hub(place: Place) -> Check:
    """Check the node on a hub, the box to which other boxes send their mail.

    If it has a listen address or any peers, the node must be running and able to accept their connections.
    """
    view = place.node
    if view.absent:
        if _listens(place) or _has_peer(place):
            return fault(f"this box is the hub, but other boxes cannot reach it: {view.absent}", _start_remedy(place))
        return ok(f"{NONE_NEEDED}: no other box is linked to this one")
    if not view.serves(place.folder.root):
        return _wrong_folder(place)
    if any(link.role != Role.LINK for link in view.links) and not view.holds_links:  # sot-comm boxes use the socket
        where = place.config_path or "the config"
        return fault(
            f"running (pid {view.pid}), but no transport plugin is configured, so other boxes cannot reach it",
            f'add "zmq" to extra_plugins in {where}, then restart the node',
        )
    if view.deaf and _listens(place):
        return fault(
            f"running (pid {view.pid}), but {', '.join(view.deaf)} is not listening, so other boxes cannot reach it",
            "run 'sotbus serve --check', and look for 'delivery ended' in the node's log",
        )
    return ok(_describe_running(place))


def way_to_hub(place: Place) -> tuple[str, Check]:
    """Check that this box can send mail to its hub, the box that forwards it. Return a description and the result.

    The description is a phrase such as "through this box's node to NAME", or ``""`` if mail cannot reach the hub.

    *Errors*: :class:`NotChecked` if the config or the comm folder is unusable.
    """
    view, topology = place.node, place.topology
    if topology.relayed and (view.absent or (view.status and not has_boxes(link.role for link in view.links))):
        node, relay = "no node is running" if view.absent else f"running (pid {view.pid})", place.relay
        if not relay.absent and not relay.problem:
            way = f"to the daemon at ${ENDPOINT}"
            return way, ok(f"{node}; mail for other boxes goes {way}")
        return "", fault(
            f"{node}, and mail cannot reach {topology.hub_name}: {relay.absent or relay.problem}",
            relay.hint or f"check the daemon at ${ENDPOINT}",
        )
    if view.absent:
        text = f"no node is running, but mail for {topology.hub_name} needs one: {view.absent}"
        return "", fault(text, _start_remedy(place))
    if view.problem:
        return "", fault(view.problem, AGAIN)
    if view.strange:
        return "", fault(
            f"a daemon is running but does not report its status: {view.strange}", "check that it can reach the hub"
        )
    if not view.serves(place.folder.root):
        return "", _wrong_folder(place)
    link = view.hub
    if link is None:
        return "", fault(
            f"running (pid {view.pid}), but no peer has the role hub, so mail cannot reach {topology.hub_name}",
            f"run: kill -HUP {view.pid}" if _has_peer(place, Role.HUB) else _trust_hub(topology.hub or "HOST"),
        )
    if link.up:
        return f"through this box's node to {link.node}", ok(f"running, link to {link.node} up")
    down = f"running (pid {view.pid}), link to {link.node} down"
    if not view.holds_links:
        where = place.config_path or "the config"
        return "", fault(
            f"{down}: no transport plugin is configured",
            f'add "zmq" to extra_plugins in {where}, then restart the node',
            down_peer=link.node,
        )
    if any(peer.name == link.node and peer.via for peer in place.peers):  # the transport has no remedy, and retries
        hint = "the link returns by itself once the two boxes can reach each other; 'sotbus held' lists what waits"
        return "", fault(f"{down}: {link.why or 'reason unknown'}", hint, down_peer=link.node)
    return "", fault(
        f"{down}: {link.why or 'reason unknown'}",
        f"check that the node {link.node} is running and trusts this one (run 'sotbus node' there), and that its "
        "address and key in this box's peers file are correct (run 'sotbus keys show' here)",
        down_peer=link.node,
    )


def _start_remedy(place: Place) -> str:
    """Return how to start this box's node. After ``setup``, one that is started by hand would not be managed."""
    record = setup_record(place.environ, place.box.declared_host)
    return start_hint(record) if os.path.exists(record) else SERVE


def _trust_hub(host: str) -> str:
    """Return advice to add the hub ``host`` to the peers file."""
    return f"run the 'sotbus keys trust' command that 'sotbus keys show' prints on {host}"


def files_itself(place: Place) -> bool:
    """Return whether this box may append to inboxes directly, instead of sending through a node.

    It may if the file ``inbox-lock-manager`` names the locking mechanism that this box uses.
    """
    try:
        return manager_record.allows(manager_record.read(place.folder), place.identity)
    except OSError:
        return False


def _is_linked(place: Place) -> bool:
    return place.topology.is_linked_on(place.identity, place.box)


def _listens(place: Place) -> bool:
    """Return whether any configured plugin has a ``listen`` address."""
    tables = place.config.plugin_tables
    return any(tables[name].get("listen") for name in place.config.plugins if name in tables)


def _has_peer(place: Place, role: str = "") -> bool:
    """Return whether the peers file lists a peer with this role. If ``role`` is ``""``, any peer counts.

    *Errors*: ConfigError.
    """
    return any(peer.role == role or not role for peer in place.peers)


def _wrong_folder(place: Place) -> Check:
    view = place.node
    other = shlex.quote(view.comm_folder)
    return fault(
        f"running (pid {view.pid}), but for another comm folder, {view.comm_folder}",
        f"if that is the right folder, run: SOT_COMM_HOME={other} sotbus doctor; "
        f"to move the node to this one, run 'sotbus setup'; {SECOND_NODE}",
    )


def _describe_running(place: Place) -> str:
    view = place.node
    if view.strange:
        return f"a daemon is running but does not report its status: {view.strange}"
    elsewhere = place.named_folder is not None and not view.serves(place.named_folder.root)
    what = f"running for another comm folder, {view.comm_folder}" if elsewhere else "running"
    up = sum(link.up for link in view.links)
    links = f"{up} of {counted(len(view.links), 'link')} up" if view.links else "no links"
    return f"{what}, {links}{' (experimental on macOS)' if system.IS_EXPERIMENTAL else ''}"
