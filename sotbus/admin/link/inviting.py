"""The steps of ``sotbus link --invite``, ``--accept`` and ``--accept-file``, which change only this box."""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from sotbus.admin.link import (
    endpoints,
    grants,
    invitation,
    invitation_list,
    list_planning,
    planning,
    probes,
    report,
    transports,
)
from sotbus.admin.link.facts import write_peers
from sotbus.admin.link.invitation import ListedNode
from sotbus.admin.link.local import LocalBox, NodeStarter
from sotbus.admin.link.pairing import OTHERS_S, Confirm
from sotbus.admin.link.planning import Options
from sotbus.admin.link.side import Side
from sotbus.admin.link.transports import LinkTransport
from sotbus.admin.link.waiting_links import explain
from sotbus.config.config_edit import DEFAULT
from sotbus.config.key_file import fingerprint
from sotbus.config.peers import Peer
from sotbus.errors import BadRequest, SotbusError
from sotbus.machine.text import quoted

INVITED_UP_S = 3.0
"""How long to wait for the link after accepting an invitation; the other person may not have accepted yet."""

LISTED_UP_S = 1.0
"""The same for all links of a list together: enough to connect to the nodes that already accept this one."""

DIAL_S = 6.0
"""How long to wait for the outcome of a first dial, in seconds. A silent name server takes five."""


class ListenOffer(NamedTuple):
    """The address that this box listens on, and the one that others dial. Both are ``""`` if it does not listen.

    ``transport`` is None for the default one. Any other listens as its own settings say, so ``listen`` is ``""``.
    """

    listen: str
    address: str
    transport: LinkTransport | None = None


@dataclass
class Inviting:
    """One run of ``sotbus link`` with invitations. *Errors* of all methods: SotbusError.

    :param say: shows a line, which may contain text from another box.
    """

    local: LocalBox
    say: Callable[[str], None]
    confirm: Confirm

    def __post_init__(self) -> None:
        self.here = Side.of(self.local)

    def invite(self, options: Options) -> None:
        """Print an invitation, a line that the user sends to the owner of the box to be linked.

        Both owners must exchange invitations. This box opens no port until its user accepts the one sent in return.
        """
        node = self.local.node
        via = options.via or transports.choose_for_invitation(node.config, node.box.declared_host)
        offer = self._plugin_offer(via, options)
        if offer is None:
            if options.listen and not (options.port or self.here.facts.listen):
                probes.reserve_port()
            offer = self._new_offer(options)
        if offer.listen and self.here.facts.listen:  # another user may have the configured port
            self.local.require_port()
        self._save(offer)
        self.here.do("commit")
        self._show_invitation(offer)
        if offer.listen:
            self.say(invitation.CONNECT.format(offer.address))
        self.say(invitation.NEXT)
        if hub := self.here.facts.hub_entry:
            self.say(f"# This invites only this spoke. A lab's list needs the invitation of its hub, {hub.name}.")

    def accept(self, text: str, options: Options) -> None:
        here = self.here
        if os.path.isfile(text):
            raise BadRequest(f"{quoted(text)} is a file; nothing was changed", hint="use --accept-file for a list")
        invited = invitation.read(text, here.facts.public_key)
        other = invited.node
        here.do("require_control")
        offer = self._plugin_offer(invited.via, options) or self._standing_offer(options)
        change = planning.plan_invited(here.facts, other, invited.address, offer.listen, options, offer.transport)
        self._show(report.describe(here.facts, change, here.title))
        if self._confirm([change.entry]):
            self.accept(text, replace(options, all_boxes=True))
            return
        notes = self._apply([change.entry], [], offer)
        try:
            seconds = here.round_trip(other.name, INVITED_UP_S)
        except SotbusError:
            self.say("This side is ready.")
            self._show(explain(self.local.await_dials([change.entry.name], DIAL_S), offer.address))
            self._show_invitation(offer)
            self.say("'sotbus peers' shows the link, or why it is down.")
        else:
            self.say(report.round_trip(here.facts.name, other.name, seconds))
            self.say(f"Linked {here.facts.name} and {other.name}. Check it at any time with 'sotbus peers'.")
            notes += map(grants.why_one_sided, self.local.contact([change.entry.name], 0))
        self._show_notes(notes)

    def accept_file(self, path: str, options: Options) -> None:
        self._accept_list(invitation_list.read(path), options)

    def _accept_list(self, invitations: Sequence[ListedNode], options: Options) -> None:
        box = self.here.facts
        self.here.do("require_control")
        own = list_planning.find_own(box, invitations)
        via = list_planning.choose_transport(invitations, own)
        offer = self._plugin_offer(via, options) or self._standing_offer(options, own)
        plan = list_planning.plan(box, invitations, offer.listen, options, offer.transport)
        self._show(report.describe_list(box, plan, offer.listen))
        notes = []
        if not plan.changed:
            self.say("Nothing to change.")
        elif self._confirm(plan.linked):
            self._accept_list(invitations, replace(options, all_boxes=True))
            return
        else:
            notes = self._apply(plan.new, plan.upgraded, offer)
        names = [entry.name for entry in plan.linked]
        notes += self._report_links(names, LISTED_UP_S if plan.changed else 0, offer)
        self._show_notes(notes)
        is_unlisted = own is None or own.address != offer.address
        if plan.linked and is_unlisted and not box.hub_entry:  # a spoke's line would clash with its hub's
            self.say("The list lacks the current invitation of this box. Add it, so that the others can accept it:")
            self.say(self._invitation_line(offer))

    def _confirm(self, entries: Sequence[Peer]) -> bool:
        """Ask whether to go on. Return True if the user wants a plan for all boxes instead."""
        plain = [entry for entry in entries if not entry.all_boxes]
        return self.confirm(bool(plain) and grants.can_offer(self.here.facts, plain))

    def _apply(self, entries: Sequence[Peer], upgraded: Sequence[Peer], offer: ListenOffer) -> list[str]:
        """Write entries and grants, and run the node with them. Return notes for the user."""
        here = self.here
        if entries:
            here.do("add", write_peers(entries), "", offer.listen, [])
        here.grant([*entries, *upgraded])
        here.mark_roaming(entries)
        self._save(offer)
        notes = here.restart()
        here.do("commit")
        here.do("await_others", OTHERS_S)
        if failure := self.local.node.listen_failure():
            notes.append(f"Others cannot connect to this box: {failure}")
        if (offer.listen or here.facts.listen) and self.local.starts_by() != NodeStarter.UNIT:
            notes.append(report.reboot_warning(here.facts.host))
        return notes

    def _report_links(self, names: Sequence[str], wait_s: float, offer: ListenOffer) -> list[str]:
        """Say which links are up, and why the others are not. Return notes on those that do not cover all boxes."""
        if names and not self.local.node.pid():
            return ["The node of this box is not running; start it with 'sotbus setup'."]
        self.local.await_dials(names, DIAL_S)
        answers = self.local.contact(names, wait_s)
        up = [status.node for status in answers]
        if up:
            self.say(f"Linked with {', '.join(up)}.")
        if down := [name for name in names if name not in up]:
            self.say(f"Not connected yet: {', '.join(down)}.")
            self._show(explain(self.local.await_dials(down, 0), offer.address))
            self.say("'sotbus peers' shows each link, or why it is down.")
        return [grants.why_one_sided(status) for status in answers]

    def _save(self, offer: ListenOffer) -> None:
        if offer.transport:
            self.here.do("keep_key")
        else:
            self.here.do("invite", offer.listen, offer.address)

    def _plugin_offer(self, via: str, options: Options) -> ListenOffer | None:
        """Check that this box can link with a colleague over a plugin. Return the offer, or None for the default."""
        transport = transports.load_for_colleague(via, self.local.node.config, self.local.node.box.declared_host)
        if transport is None:
            return None
        if options.address or options.port or not options.listen:
            raise BadRequest(
                f"--address, --port and --no-listen do not apply to a link over {via}; nothing was changed",
                hint=f"use the settings in [plugin.{via}], or invitations from '--invite --via {DEFAULT}'",
            )
        return ListenOffer("", transport.own_address, transport)

    def _new_offer(self, options: Options) -> ListenOffer:
        if not options.listen:
            return ListenOffer("", "")
        listen = self.here.choose_listen(options.port)
        bound, port = endpoints.split(listen)
        host = options.address or (os.uname().nodename if bound in endpoints.ALL_INTERFACES else bound)
        if not endpoints.can_dial(address := endpoints.join(host, port)):
            raise BadRequest(f"{quoted(host)} is not a host name", hint="give one with --address")
        if ":" in host and not self.here.facts.listen:
            listen = endpoints.join("::", port)
        return ListenOffer(listen, address)

    def _standing_offer(self, options: Options, own: ListedNode | None = None) -> ListenOffer:
        """Return the offer of this box's last invitation, unless there was none or the options ask for another.

        :param own: this box's line in a list. The others dial its address, whatever was offered since.
        """
        promised = self.local.memo.invited
        configured = self.here.facts.listen
        if options.address or options.port or not options.listen or not (promised or own):
            listen, address, _ = self._new_offer(options)
        elif own and not own.address:
            listen = address = ""
        elif own and (not promised or promised[0]):  # but a list opens no port after --invite --no-listen
            host, port = endpoints.split(own.address)
            listen, address, _ = self._new_offer(Options(address=host, port=0 if configured else port))
        else:
            listen, address = promised
        if not listen:
            return ListenOffer("", "")
        if not configured:
            self.here.choose_listen(endpoints.split(listen)[1])  # another program may have taken the port
        bound, port = endpoints.split(configured or listen)
        host = endpoints.split(address)[0]
        if bound == "*" and not _is_ipv4(host):
            bound = probes.wildcard()
        return ListenOffer(endpoints.join(bound, port), endpoints.join(host, port))

    def _invitation_line(self, offer: ListenOffer) -> str:
        via = offer.transport.name if offer.transport else DEFAULT
        return f"  {shlex.join(['sotbus', 'link', '--accept', invitation.write(self.here.facts, offer.address, via)])}"

    def _show_invitation(self, offer: ListenOffer) -> None:
        self.say(invitation.SEND)
        self.say(self._invitation_line(offer))
        if offer.transport is None or offer.transport.method.needs_key:
            self.say(invitation.VERIFY.format(fingerprint(self.here.facts.public_key)))

    def _show_notes(self, notes: Iterable[str]) -> None:
        self._show(f"- {note}" for note in notes if note)

    def _show(self, lines: Iterable[str]) -> None:
        for line in lines:
            self.say(line)


def _is_ipv4(host: str) -> bool:
    return endpoints.is_ip(host) and ":" not in host
