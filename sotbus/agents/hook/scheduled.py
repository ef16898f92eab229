"""The prompts that an agent has scheduled for itself, such as Claude Code's ``/loop``.

The hook of such a prompt looks as if the person had typed it, which would end a pause and refill the wake budget. But
the end of each turn lists them.
"""

from __future__ import annotations

from binascii import crc32
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sotbus.agents.hook.call import HookCall
    from sotbus.client.session.record_parts import WakeBudget

COMPARED_CHARS = 200
"""The length of a prompt's beginning that identifies it. The list may have only the beginning of a long one."""


def store_scheduled(budget: WakeBudget, prompts: Iterable[object]) -> None:
    """Store the list that a turn's end gives."""
    budget.scheduled = [_checksum(str(prompt)) for prompt in prompts]


def recognize_scheduled(call: HookCall, budget: WakeBudget) -> None:
    """Correct the ``by_person`` of a prompt that is in the stored list, unless the hook brings a new list."""
    has_new_list = isinstance(call.fields.get("scheduled"), list)
    if not has_new_list and _checksum(call.text("prompt")) in budget.scheduled:
        call.fields = {**call.fields, "by_person": False}


def _checksum(prompt: str) -> str:
    return str(crc32(prompt.strip()[:COMPARED_CHARS].encode(errors="replace")))
