"""The facts about an agent session that has stopped running, from its last record and its agent program's files."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.client.session.resume_prompt import resume_prompt
from sotbus.client.session.status import EndingKind, SessionEnding
from sotbus.machine.harnesses import HarnessTable

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.client.session.record import Record


def find_ending(harnesses: HarnessTable, record: Record, found_at: float, *, is_local: bool) -> SessionEnding:
    """Work out how the session of a record ended. The caller knows that it is not running.

    :param found_at: when that was found out. It is the time of an ending that no hook reported.
    :param is_local: false for a session of a container or another box, whose paths are not opened.
    """
    at = min(record.since, found_at) if record.ended else found_at
    is_in_turn = record.turn.is_running
    if record.closed or (not record.interactive and (record.ended or not is_in_turn)):
        return SessionEnding(EndingKind.CLOSED, at)
    kind = harnesses.named(record.harness)
    if is_in_turn and is_local and kind is not None and record.transcript:  # no hook reports Esc in some agents
        is_in_turn = kind.harness.was_busy(record.transcript, record.process.pid) is not False
    has_died = not record.ended and bool(record.turn.activity) and kind is not None and kind.harness.reports_exit
    return SessionEnding(
        EndingKind.DIED if has_died else EndingKind.ENDED,
        at,
        was_in_turn=is_in_turn,
        was_woken=is_in_turn and record.turn.woken,
    )


def resume_command(
    harnesses: HarnessTable, record: Record, given: Sequence[str] = (), *, is_local: bool
) -> tuple[list[str], str]:
    """Return the command line that resumes a record's conversation, and the prompt that tells it to go on.

    The command line is empty if there is none. It lacks the prompt if the agent program cannot take one.

    :param given: further arguments from the user.
    """
    kind, conversation = harnesses.named(record.harness), record.native or record.conversation
    is_safe = conversation[:1].isalnum() and conversation.isprintable()  # it must not read as an option
    if not (is_local and is_safe and kind is not None and kind.programs):
        return [], ""
    prompt = resume_prompt(kind.harness.how_to_read())
    arguments = kind.harness.resume_arguments(conversation, given, prompt, record.transcript)
    return [kind.programs[0], *arguments] if arguments else [], prompt
