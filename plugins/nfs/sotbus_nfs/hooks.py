"""The hooks of the ``nfs`` plugin. Readers of mail import this module too, so it loads nothing slow."""

from __future__ import annotations

from sotbus import api
from sotbus_nfs import file_systems


@api.hookimpl
def sotbus_delivery(box: api.BoxFacts) -> api.Delivery:
    """Return the delivery that appends to the inboxes that several machines write."""
    from sotbus_nfs.delivery import FencedDelivery

    return FencedDelivery.for_mount(box, file_systems.Nfs4)


@api.hookimpl
def sotbus_lock_manager(mount: api.Mount | None) -> api.FlockManager | None:
    """Return ``nfs4 <server>:<export>`` for a version 4 mount whose locks reach the server."""
    if mount is None or mount.fstype not in file_systems.Nfs4.types or not mount.source:
        return None
    options = mount.super_options
    if "local_lock=none" not in options or not any(option.startswith("vers=4.") for option in options):
        return None
    return api.FlockManager(
        f"{file_systems.Nfs4.lock_name} {mount.source}",
        proves_fresh_read=api.stale_read_reason(mount) is None,
        fences_data=not file_systems.recovers_lost_locks(file_systems.RECOVER_LOST_LOCKS),
    )


@api.hookimpl
def sotbus_file_systems() -> tuple[api.FileSystem, ...]:
    return file_systems.FILE_SYSTEMS
