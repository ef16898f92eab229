"""Advice on how to wait for a message that is certain to come. Only an agent that mail wakes may end its turn."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.client.session.recipient_note import will_be_woken
from sotbus.client.session.record import load_own_record
from sotbus.client.session.record_parts import REFILL_S
from sotbus.client.session.states import PauseReason

if TYPE_CHECKING:
    from sotbus.client.session.client import Client


def for_job(client: Client) -> str:
    """Tell a job's owner how it gets the result."""
    if client.as_person:
        return "Your inbox will get one message when it ends; read it with 'sotbus poll --wait'."
    if client.session.subagent:
        return "Your parent session will get one message when it ends. Do not wait or poll for it."
    if load_own_record(client).budget.paused == PauseReason.MANUAL:
        return "You will get one message when it ends, once your user has resumed this session. You can end your turn."
    is_woken = will_be_woken(client)
    if load_own_record(client).budget.pause_reason(client.settings.wake_budget) and is_woken:
        return (
            f"This session is paused, so the result wakes you only if the job takes {REFILL_S / 60:.0f} minutes or "
            "more, or once your user has resumed it. Do not wait or poll for it; you can end your turn."
        )
    if is_woken:
        return "One message will wake you when it ends. Do not wait or poll for it; you can end your turn."
    if client.box.harnesses.named(client.session.harness):
        return "You will get one message when it ends, but it will not wake you; wait for it with 'sotbus poll --wait'."
    return "You will get one message when it ends; read it with 'sotbus poll --wait'."


def for_answer(client: Client, *, is_subagent: bool) -> str:
    """Tell the sender of a message with ``--expect`` how it gets the answer."""
    if is_subagent or client.session.subagent:
        return "the answer, or one notice that none came, goes to your parent session if your turn has ended by then"
    if load_own_record(client).budget.pause_reason(client.settings.wake_budget):
        return "this session is paused, so the answer wakes you only once your user has resumed it. End your turn"
    if will_be_woken(client):
        return "the answer, or one notice that none came, will wake you. Do not wait or poll; you can end your turn"
    return "you will get the answer, or one notice that none came; wait for it with 'sotbus poll --wait'"
