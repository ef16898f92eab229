"""The list of the batch clusters that are reached over ssh."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.admin.doctor.check import Check, ok
from sotbus.wire.message import shown

if TYPE_CHECKING:
    from sotbus.admin.doctor.place import Place


def clusters(place: Place) -> Check:
    """List the configured clusters. This never logs in, because sites ban an address after a few refused logins."""
    if not (names := place.config.clusters):
        return ok("none configured")
    return ok(shown(f"{', '.join(names)}; 'sotbus setup --cluster HOST' tests a login"))
