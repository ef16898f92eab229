"""Kills an operation at each system call and checks what is left."""

from __future__ import annotations

from collections.abc import Callable, Collection

from faults.killpoints import KillPoint, kill_at_each_call


def survive(
    name: str,
    operation: Callable[[], object],
    prepare: Callable[[], None],
    check: Callable[[KillPoint], None],
    skip: Collection[str] = (),
) -> list[str]:
    """Kill the operation at each of its calls and print how often that was; answers the calls."""
    points = kill_at_each_call(operation, prepare=prepare, check=check, limit=3000, skip=skip)
    killed = sum(point.killed for point in points)
    print(f"\n{name:<56} | {killed:>11} | {killed:>8}", end=" ", flush=True)
    return [point.call.removesuffix("at") for point in points]
