"""The hooks of the ``filesystem`` plugin. Readers of mail import this module too, so it loads nothing slow."""

from __future__ import annotations

from sotbus import api
from sotbus_filesystem import file_systems


@api.hookimpl
def sotbus_delivery(box: api.BoxFacts) -> api.Delivery:
    """Return the delivery that appends to the mailboxes that only this machine writes."""
    from sotbus_filesystem.delivery import DiskDelivery

    return DiskDelivery.for_mount(box, file_systems.Disk)


@api.hookimpl
def sotbus_lock_manager(mount: api.Mount | None, machine_id: str | None) -> api.FlockManager | None:
    """Return ``local <machine-id>`` for a disk of this machine, whose processes all share the kernel's flock(2)."""
    if mount is None or mount.fstype not in file_systems.Disk.types or not machine_id:
        return None
    return api.FlockManager(f"{file_systems.Disk.lock_name} {machine_id}")


@api.hookimpl
def sotbus_file_systems() -> tuple[api.FileSystem, ...]:
    return file_systems.FILE_SYSTEMS
