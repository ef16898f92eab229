"""The check that the node's notifications reach the person."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.admin.doctor.check import Check, NotChecked, fault, ok, warning
from sotbus.client.session.autostart import start_hint
from sotbus.errors import NeedsNode, Refused, SotbusError
from sotbus.machine.text import counted
from sotbus.state.store.store import FILE
from sotbus.wire.message import shown
from sotbus.wire.operations import NotifyRequest

if TYPE_CHECKING:
    from sotbus.admin.doctor.place import Place


def notifications(place: Place) -> Check:
    """Report a notifier whose settings are unusable or whose last notification failed. This sends nothing."""
    if place.node.problem:
        raise NotChecked("the node gives no valid response (see node)")
    if place.node.status is None or not place.node.serves(place.folder.root):
        if place.node.status is None and (count := _count_stored(place)):
            return warning(
                f"no node is running to send {counted(count, 'notification')}",
                start_hint(place.client.settings.setup_record),
            )
        return ok("no node is sending notifications")
    try:
        notifiers = place.node_client.call(NotifyRequest()).notifiers
    except NeedsNode as error:
        raise NotChecked("the node stopped during the checks") from error
    except Refused as error:
        raise NotChecked(f"the node does not report on its notifications: {error}") from error
    found = [f"{each.name}: {text}" for each in notifiers for text in (each.problem, each.warning) if text]
    if not found:
        sent = ", ".join(f"{each.sent} sent through {each.name}" for each in notifiers)
        return ok(shown(f"{sent} since the node started") if sent else "none configured; see 'sotbus notify --add'")
    remedy = "; ".join(each.hint for each in notifiers if each.hint) or "run 'sotbus notify' to try again"
    report = fault if any(each.problem for each in notifiers) else warning
    return report(shown("; ".join(found)), shown(remedy))


def _count_stored(place: Place) -> int:
    """Count the unsent notifications in the store of a node that is not running."""
    if place.state_folder is None or not os.path.isfile(path := f"{place.state_folder}/{FILE}"):
        return 0
    from sotbus.supervision.notify.table import count_unsent

    try:
        return count_unsent(path)
    except SotbusError as error:
        raise NotChecked("the node's store cannot be read (see state-folder)") from error
