"""The ``sotbus`` command of the soak's nodes, for which a day can pass in an instant.

The file ``SOAK_HORIZON`` holds a time. Whatever happened before it counts as older than the memory of message IDs:
every node takes an earlier attempt to be too old to repeat, and the agents stop retrying earlier messages. Once that
time is also in the file ``forget`` beside it, the node that is away deletes the earlier IDs, and writes the time and
their number to ``forgotten``.
"""

from __future__ import annotations

import os
import runpy
import time
from pathlib import Path

HORIZON, AWAY = "SOAK_HORIZON", "SOAK_AWAY"


def horizon(name: str = "horizon") -> float:
    return float(Path(os.environ[HORIZON]).with_name(name).read_text())


def write(path: Path, text: str) -> None:
    path.with_suffix(".new").write_text(text)
    path.with_suffix(".new").replace(path)


def main() -> None:
    import trio

    from sotbus.node.node import Node
    from sotbus.state.store.store import KEPT_S, Store

    def forget(node: Node, before: float) -> None:
        node.store.kept_s = time.time() - before
        count = node.store.expire()
        node.parts.upkeep.expire()
        write(Path(os.environ[HORIZON]).with_name("forgotten"), f"{before} {count}")

    async def forget_at_each_horizon(node: Node) -> None:
        seen = horizon("forget")
        while True:
            await trio.sleep(0.1)
            if (latest := horizon("forget")) != seen:
                seen = latest
                await trio.to_thread.run_sync(forget, node, seen)

    assert isinstance(Store.repeatable_s, property)
    assert callable(Node._forget_old_ids)
    Store.repeatable_s = property(lambda _: min(KEPT_S, time.time() - horizon()))
    if AWAY in os.environ:
        Node._forget_old_ids = forget_at_each_horizon
    runpy.run_path(str(Path(__file__).parents[1] / "support" / "sotbus_command.py"), run_name="__main__")


if __name__ == "__main__":
    main()
