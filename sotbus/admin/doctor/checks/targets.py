"""The check that the ``targets`` of a peer name the recipients that they seem to name.

A name without ``@`` matches only a registered service, or the person's inbox. A program that calls ``serve`` is listed
as a service too, but it has a handle.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.admin.doctor.check import Check, NotChecked, ok, warning
from sotbus.client.session.mail import read_claim
from sotbus.client.state_folder import find_state_folder
from sotbus.errors import SotbusError
from sotbus.folder.registry.handles import is_handle
from sotbus.wire.address import UUID

if TYPE_CHECKING:
    from sotbus.admin.doctor.place import Place
    from sotbus.config.peers import Peer


def targets(place: Place) -> Check:
    """Warn of each target that lacks the ``@`` of a handle. It contacts nobody. *Errors*: NotChecked, OSError."""
    try:
        limited = [peer for peer in place.peers if peer.targets]
    except SotbusError as error:
        raise NotChecked("the peers cannot be read (see node)") from error
    if not limited:
        raise NotChecked("no peer is limited to some targets")
    found = []
    for peer in limited:
        handles = {name: handle for name, handle in _find_unmatched(place, peer).items() if handle in place.agents}
        if handles:
            found.append(_describe(peer, handles))
    if found:
        return warning("; ".join(check.text for check in found), "; ".join(check.remedy for check in found))
    return ok("no target of a peer lacks the @ of a handle")


def check_entry(place: Place, peer: Peer) -> Check | None:
    """Warn of a new entry's targets that match nothing, also if the program of that name has not yet run."""
    with suppress(NotChecked, SotbusError, OSError):  # the entry is valid even if the folders cannot be read
        if handles := _find_unmatched(place, peer):
            return _describe(peer, handles)
    return None


def _find_unmatched(place: Place, peer: Peer) -> dict[str, str]:
    """Return the targets that look like registered services but are not, each with the handle that it may mean."""
    inbox = place.config.human_inbox.lower()
    state = ""
    spellings = {}
    with suppress(NotChecked):  # nothing has run on this box yet
        state = find_state_folder(place.client)[0]
        spellings = {handle.lower(): handle for handle in place.agents}
    listed = peer.targets or ()
    found = {}
    for name in listed:
        if not is_handle(name) or UUID.match(name) or name.lower() == inbox:
            continue
        if state and read_claim(state, name):
            continue
        handle = spellings.get(name.lower(), name)
        if f"@{handle}" not in listed:
            found[name] = handle
    return found


def _describe(peer: Peer, handles: Mapping[str, str]) -> Check:
    corrected = [f"@{handles[name]}" if name in handles else name for name in peer.targets or ()]
    return warning(
        f"{peer.name} cannot reach {', '.join(handles)}: a target without @ matches only a registered service",
        f"for a program or an agent, run 'sotbus keys trust {peer.name} --targets {','.join(corrected)}'",
    )
