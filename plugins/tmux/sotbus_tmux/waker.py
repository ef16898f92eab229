"""Wake a session as the sot-comm specification does: type one fixed line and Enter into a free prompt."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import trio

from sotbus.api import Harness, Prompt, SotbusError, WakeOutcome, ancestry, harness_named
from sotbus_tmux.pane import Pane, PaneCapture

LINE = "[sot-comm] you have mail: run comm-poll.sh"

STILL_S = 1.5
"""For how long nothing may change before anything is typed."""

SHOWN_S = 3.0
"""How long the session may take to show the line."""

LOOK_S = 0.1


class TmuxWaker:
    """See :class:`sotbus.api.Waker`. :param harness: the kind of session with a name."""

    def __init__(self, harness: Callable[[str], Harness] = harness_named) -> None:
        self._harness = harness

    def facts(self, environ: Mapping[str, str]) -> dict[str, str]:
        """The pane that the session's process was started in."""
        socket, pane = environ.get("TMUX", "").partition(",")[0], environ.get("TMUX_PANE", "")
        return {"tmux_socket": socket, "tmux_pane": pane} if socket and pane else {}

    async def wake(self, recipient: Mapping[str, str], _: int) -> WakeOutcome:
        """OWED once the line is typed; the next call sends the Enter, if the prompt still holds exactly the line, and
        returns WOKEN. So a node that is killed at any moment never types twice: the next one finds the line there.
        REFUSED: it is not such a pane.

        *Errors*: SotbusError where nothing may be typed now, with the reason.
        """
        if not recipient.get("tmux_pane") or not recipient.get("harness"):
            await trio.lowlevel.checkpoint()
            return WakeOutcome.REFUSED
        pane = Pane(recipient["tmux_socket"], recipient["tmux_pane"])
        harness = self._harness(recipient["harness"])
        seen = await pane.view()
        if seen is None or not _runs_in(int(recipient.get("pid") or 0), seen.pid):
            return WakeOutcome.REFUSED
        is_owed = bool(recipient.get("owed"))
        is_typed = _is_typed(harness.prompt(seen.screen))
        if is_owed and not is_typed:
            raise SotbusError("the typed wake line is no longer in the prompt")
        if not await _is_still(pane, seen):
            raise SotbusError("the screen is still changing")
        if is_typed and not is_owed:
            return WakeOutcome.OWED
        if not await pane.send(seen, *(["Enter"] if is_owed else ["-l", "--", f"'{LINE}'"])):
            raise SotbusError("the prompt has just changed")
        if is_owed:
            return WakeOutcome.WOKEN
        await _until_typed(pane, harness)
        return WakeOutcome.OWED


def _is_typed(prompt: Prompt | None) -> bool:
    """Whether a prompt holds exactly the line, or nothing. *Errors*: SotbusError for any other prompt."""
    if prompt is None:
        raise SotbusError("the screen shows no prompt")
    if prompt.text not in ("", LINE):
        raise SotbusError("the prompt contains a draft")
    if prompt.columns < len(LINE):
        raise SotbusError("the prompt is too narrow for the wake line")
    return prompt.text == LINE


def _runs_in(pid: int, pane: int) -> bool:
    """Whether a process is the pane's own, or below it."""
    return pid != 0 and (pid == pane or any(one.pid == pane for one in ancestry(pid).chain))


async def _is_still(pane: Pane, seen: PaneCapture) -> bool:
    """Whether the pane shows the same for ``STILL_S``, up to the line below the cursor."""
    end = trio.current_time() + STILL_S
    while trio.current_time() < end:
        await trio.sleep(LOOK_S)
        now = await pane.view()
        if now is None or now.above() != seen.above():
            return False
    return True


async def _until_typed(pane: Pane, harness: Harness) -> None:
    """Wait until the prompt shows the line, at most for ``SHOWN_S``."""
    with trio.move_on_after(SHOWN_S):
        while True:
            now = await pane.view()
            prompt = harness.prompt(now.screen) if now is not None else None
            if prompt is not None and prompt.text == LINE:
                return
            await trio.sleep(LOOK_S)
