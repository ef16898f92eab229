"""The hooks of the ``filesystem`` plugin."""

from __future__ import annotations

from sotbus.api import BoxFacts, Delivery, FileSystem, FlockManager, Mount, hookimpl
from sotbus_filesystem import FILE_SYSTEMS, lock_manager


@hookimpl
def sotbus_file_systems() -> tuple[FileSystem, ...]:
    return FILE_SYSTEMS


@hookimpl
def sotbus_lock_manager(mount: Mount | None, machine_id: str | None) -> FlockManager | None:
    return lock_manager(mount, machine_id)


@hookimpl
def sotbus_delivery(box: BoxFacts) -> Delivery | None:
    """Delivery into this box's comm folder, where it lies on such a mount."""
    from sotbus.api import FolderDelivery  # it loads trio, which "sotbus keys" does without

    return FolderDelivery.of(box, "local ")
