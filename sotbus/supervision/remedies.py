"""The commands that ``sotbus top`` offers the person, who pastes them into a shell.

A peer names only a cause and a target. The command is built here, from words that no shell interprets.
"""

from __future__ import annotations

import re

from sotbus.client.session.states import FailureKind
from sotbus.client.session.status import ENDINGS, FAILURES, OBSTACLES, SERVICE_OBSTACLES, ObstacleKind
from sotbus.wire.boxes import command_on, is_plain_word
from sotbus.wire.needs import JobCause, NeedKind, StallCause
from sotbus.wire.results import Need

BY_NAME: dict[str, str] = {
    **dict.fromkeys(ENDINGS, "spawn --resume"),
    ObstacleKind.BUDGET: "resume",
    ObstacleKind.PAUSED: "resume",
}
"""The command that removes an obstacle, given the session's name."""

BY_MAIL: dict[str, str] = {
    FailureKind.LIMIT: "wake it once the limit has reset",
    FailureKind.OUTAGE: "wake it once the model is back",
    FailureKind.LOGIN: "check its login and billing, then wake it",
    FailureKind.FAILED: "read the error in its terminal, then wake it",
    ObstacleKind.UNREAD: "wake it, or look at its terminal",
}
"""The obstacles after which the person's mail starts a turn, and the advice that goes with that command."""

IN_TERMINAL = (ObstacleKind.BLOCKED, ObstacleKind.SUSPENDED, ObstacleKind.SILENT, ObstacleKind.ASLEEP)

MAX_DISMISSED = 50
"""The most names or job numbers in one command."""


def dismissal(need: Need, box: str, prefix: str) -> str:
    """Return the command that only removes a need of this box (``""`` for the local one), or ``""`` if none does.

    :param prefix: the text before the number in the IDs of that box's jobs.
    """
    if need.cause == ObstacleKind.UNJOINED and is_plain_word(need.target):
        return command_on(box, f"despawn {need.target}")
    words = need.dismiss_by[:MAX_DISMISSED]
    if words and need.kind == NeedKind.JOB and all(re.fullmatch("[0-9]{1,15}", word) for word in words):
        return f"sotbus jobs forget {' '.join(prefix + word for word in words)}"
    if words and need.kind == NeedKind.STALL and all(map(is_plain_word, words)):
        return command_on(box, f"human dismiss {' '.join(words)}")
    return ""


def job_remedy(need: Need, prefix: str) -> tuple[str, str]:
    """Return the advice and the command for a job's need. See :func:`dismissal` for ``prefix``."""
    listing = f"sotbus jobs --node {prefix.removesuffix(':')}" if prefix else "sotbus jobs"
    if not re.fullmatch("[0-9]{1,15}", need.target):
        return "", listing
    job = prefix + need.target
    if need.cause == JobCause.STUCK:
        return "", f"sotbus jobs cancel {job}"
    by_cause: dict[str, str] = {
        JobCause.UNTOLD: f"'sotbus jobs forget {job}' dismisses it",
        JobCause.FAILED: "notice unread",
    }
    advice = by_cause.get(need.cause, "")
    return advice, f"sotbus jobs log {job}" if need.has_log else listing


def remedy(need: Need, *, can_send: bool, is_local: bool, is_overseen: bool = False) -> tuple[str, str]:
    """Return the advice and the command for a need that is not a job's. Either may be empty.

    :param can_send: whether the person can send from this box.
    :param is_overseen: whether the need is on another box that this one may oversee.
    """
    box, target = "" if is_local else need.box, need.target if is_plain_word(need.target) else ""
    if need.kind == NeedKind.MAIL:
        return "", command_on(box, "human")  # unlike poll, it works in a joined terminal too
    if need.kind == NeedKind.STALL and target and need.cause in BY_NAME:
        if need.cause in (ObstacleKind.BUDGET, ObstacleKind.PAUSED) and is_overseen and is_plain_word(box):
            return "", command_on("", f"resume {target}@{box}")
        return "", command_on(box, f"{BY_NAME[need.cause]} {target}")
    if need.kind == NeedKind.STALL and target and need.cause in BY_MAIL and can_send and is_plain_word(need.node):
        return BY_MAIL[need.cause], command_on("", f"human send {target}@{need.node} 'go on'")
    if need.cause == StallCause.TASK_FAILS and target:
        return f"if it returns, see '{command_on(box, 'doctor')}'", command_on(box, "node restart")
    if is_local and need.advice and need.cause != StallCause.TASK_FAILS:
        return need.advice, ""
    if need.cause in (ObstacleKind.UNJOINED, ObstacleKind.BUDGET) or (need.cause in FAILURES and not need.target):
        return "it needs you at its terminal; its own box says more", command_on(box, "top --once")
    if need.cause in (*IN_TERMINAL, *BY_MAIL, *SERVICE_OBSTACLES):
        return OBSTACLES[need.cause].remedy, ""
    if need.cause in (StallCause.LINK_LOGIN, StallCause.LINK_DOWN):
        return "this shows the remedy", command_on(box, "peers")
    return "", command_on(box, "doctor")
