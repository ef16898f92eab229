"""The positions up to which a hook has announced long mailboxes, so that it need not count their lines again."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.folder.mailbox.cursor import Hint

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from sotbus.agents.hook.presence import Tick
    from sotbus.client.session.mail import SessionMailbox
    from sotbus.folder.mailbox.reader import Snapshot

LONG_BYTES = 256 << 10
"""Size of unread mail above which the position is saved."""


class AnnouncedEnds:
    """The saved positions of one hook. ``after`` has those that are still of use, by mailbox name.

    :param told: the number of lines that each mailbox had when mail was last announced to the agent. A saved position
        is used only if it is at exactly that line.
    """

    def __init__(self, tick: Tick, told: Mapping[str, int]) -> None:
        self._tick = tick
        saved = _parse(tick.read()) if told else {}
        self.after = {box: end for box, end in saved.items() if end.count == told.get(box)}

    def save(self, boxes: Sequence[SessionMailbox], snapshots: Sequence[Snapshot]) -> None:
        """Save the end of each long mailbox. Errors are ignored."""
        rows = []
        for box, seen in zip(boxes, snapshots, strict=True):
            if box.name in self.after or seen.end - seen.start > LONG_BYTES:
                end = seen.hint
                rows.append(f"{end.inode} {end.count} {end.start} {end.end} {end.hash} {box.name}")
        if rows:
            self._tick.write("\n".join(rows))


def _parse(text: str) -> dict[str, Hint]:
    try:
        rows = (line.split(" ", 5) for line in text.splitlines())
        return {box: Hint(int(inode), int(n), int(start), int(end), hash_) for inode, n, start, end, hash_, box in rows}
    except ValueError:
        return {}
