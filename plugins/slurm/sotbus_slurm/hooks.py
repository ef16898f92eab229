"""The hooks of the ``slurm`` plugin."""

from __future__ import annotations

from sotbus.api import Scheduler, hookimpl
from sotbus_slurm.settings import SlurmSettings


@hookimpl
def sotbus_settings() -> type:
    return SlurmSettings


@hookimpl
def sotbus_scheduler(settings: SlurmSettings | None) -> Scheduler:
    from sotbus_slurm.scheduler import SlurmScheduler

    return SlurmScheduler(settings or SlurmSettings())
