"""The reminder, at the end of a turn, of the questions that the agent has read and not answered.

Each question gets at most one, so it costs nothing of the wake budget. The node, and not the hook, ends the asker's
wait. The text holds nothing that a sender wrote except the IDs, since some agents receive it as a prompt.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.client.session.autostart import make_node_client
from sotbus.client.session.record import OwnRecordEditor
from sotbus.wire.questions import OpenQuestionsRequest

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.agents.hook.call import HookCall
    from sotbus.client.session.client import Client

WORDS_BYTES = 600
"""The size of a reminder without its IDs."""

ID_BYTES = 66
"""Maximum size of an ID in a reminder, with its comma."""


def remind(call: HookCall, client: Client) -> str:
    """Return the output that reminds the agent of its open questions, or ``""``. None of them is reminded again.

    A paused agent is reminded only of the person's questions.

    *Errors*: SotbusError, OSError. The next turn's end then tries again.
    """
    call.restart()
    listed = make_node_client(client).call(OpenQuestionsRequest())
    with OwnRecordEditor(client) as record:
        record.questions.forget(listed.settled)
        unreminded = record.questions.list_unreminded()
        due = [question for question in listed.questions if question.id in unreminded and not question.child]
        if record.budget.pause_reason(client.settings.wake_budget):
            due = [question for question in due if question.from_person]
        output = ""
        if due:
            most = max((call.harness.output_limits.hook_page.room - WORDS_BYTES) // ID_BYTES, 1)
            text = _word_reminder([question.id for question in due], most, is_shell_only=call.is_shell_only())
            output = call.harness.answer("turn-end", text)
        # This includes the answered ones, so that the node is not asked again.
        record.questions.mark_checked(is_reminding=bool(output))
    return output


def _word_reminder(question_ids: Sequence[str], most: int, *, is_shell_only: bool) -> str:
    if len(question_ids) == 1:
        subject = f"question {question_ids[0]}"
        command = f"sotbus reply {question_ids[0]} 'TEXT'"
    else:
        subject = f"questions {', '.join(question_ids[:most])}"
        if len(question_ids) > most:
            subject += f" and {len(question_ids) - most} more"
        command = "sotbus reply ID 'TEXT'"
    tool = "" if is_shell_only else "the sotbus tool 'reply', or "
    return (
        f"You have not replied to the sotbus {subject}, and an asker cannot see your screen. "
        f"If you have the answer, send it with {tool}{command}. "
        "If you are waiting for a job, a subagent or anything else, send nothing now: end your turn, and reply when "
        "you have the answer. If no answer is needed, just end your turn. You will not be reminded again."
    )
