"""The caller's side of a message to many. The command line, MCP and Python share it."""

from __future__ import annotations

import time
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from sotbus.client.asking import SentQuestion, question_s
from sotbus.client.questions import describe_fate, has_turn_ended
from sotbus.client.waiting import is_temporary, run_blocking
from sotbus.errors import Refused, SotbusError
from sotbus.wire.fan_out import RATE_LIMITED, CopiesRequest, CopyResult
from sotbus.wire.sending import SendRequest

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sotbus.client.kept import ReplyWaits
    from sotbus.wire.fan_out import Copies, SendManyRequest
    from sotbus.wire.fields import Request
    from sotbus.wire.sending import SendResult

    CallNode = Callable[[Request[Copies]], Awaitable[Copies]]
    TakeCopy = Callable[[CopyResult], object]
    SendCopies = Callable[[SendManyRequest, TakeCopy], Awaitable[None]]

NO_REPLY = "no_reply"
"""The error code for a question whose reply no link can carry."""

LAST_LOOK_S = 0.2
"""Minimum seconds to wait for each reply, which may be there already although the result of its copy came late."""


def no_recipient(request: SendManyRequest, *, is_person: bool = False) -> Refused:
    """Build the error for a message that has found nobody, for the interfaces on which that is a failure."""
    if request.topic is None:
        who = "running agent"
        hint = "run 'sotbus recipients' to see who is there"
    else:
        who = "running session with this topic"
        hint = "'sotbus recipients' shows the topics; a session sets its own with 'sotbus status --topics LIST'"
    if not is_person:
        who = f"other {who}"
    why = f"no {who} was found"
    if request.node:
        why += f" on {request.node}"
    elif not request.colleagues:
        why += " on your boxes"
    return Refused(f"{why}; nothing was sent", "not_found", hint=hint)


async def send_copies(call: CallNode, request: SendManyRequest, take: TakeCopy) -> None:
    """Send a message to many, and pass the result for each recipient and each unasked box to ``take`` as it comes.

    *Errors*: SotbusError. Nothing was sent, unless it has ``outcome_unknown``. A refusal for the rate is raised after
    the other results, and is not passed to ``take``.
    *Cancellation*: the node goes on sending.
    """
    refused: list[CopyResult] = []
    may_have_sent = False

    def sort(result: CopyResult) -> None:
        nonlocal may_have_sent
        may_have_sent |= result.sent is not None or result.outcome_unknown
        if result.error == RATE_LIMITED:
            refused.append(result)
        else:
            take(result)

    await _fetch_results(call, request, sort)
    if refused:
        raise _describe_refusal(refused, may_have_sent=may_have_sent)


def _describe_refusal(refused: list[CopyResult], *, may_have_sent: bool) -> Refused:
    """Build the error for the copies that a rate limit has refused. Another box may have accepted others."""
    error = max(refused, key=lambda result: result.retry_after_s).refusal()
    if may_have_sent:
        names = ", ".join(sorted(result.to for result in refused))
        error.args = (f"rate limit reached for {names}; the other copies were not refused",)
        error.outcome_unknown = True
    return error


async def _fetch_results(call: CallNode, request: SendManyRequest, take: TakeCopy) -> None:
    page = await call(request)
    taken = 0
    while True:
        for result in page.results:
            take(result)
        taken += len(page.results)
        if not page.run:
            return
        try:
            page = await call(CopiesRequest(page.run, taken))
        except SotbusError as error:
            if not (taken or is_temporary(error)):
                raise
            why = "the node stopped answering; the outcome is unknown for any further recipients"
            raise Refused(why, error.code, outcome_unknown=True) from error


def send_copies_blocking(call: Callable[[Request[Copies]], Copies], request: SendManyRequest, take: TakeCopy) -> None:
    """Run :func:`send_copies` with blocking calls."""

    async def call_now(request: Request[Copies]) -> Copies:
        return call(request)

    run_blocking(send_copies(call_now, request, take))


class CopyAnswer(NamedTuple):
    """The end of the wait for one recipient: its reply as a stored line, an error, or neither if it was silent.

    ``fate`` says what became of a silent recipient's question; see :func:`describe_fate`. With ``has_turn_ended``, the
    wait for it ended early, because it has finished.
    """

    copy: CopyResult
    line: str | None = None
    error: SotbusError | None = None
    fate: str = ""
    has_turn_ended: bool = False


async def gather_replies(
    send: SendCopies,
    replies: ReplyWaits,
    request: SendManyRequest,
    wait_s: float,
    take: Callable[[CopyAnswer], Awaitable[object]],
    on_sent: TakeCopy = lambda _: None,
    *,
    yields: bool = False,
    notify: Callable[[str], object] = lambda _: None,
) -> None:
    """Ask many, and pass the response of each recipient and each unasked box to ``take`` as it comes.

    :param send: does as :func:`send_copies`.
    :param wait_s: the seconds from now after which a recipient counts as silent.
    :param on_sent: gets each copy that was sent, before the wait for its reply.
    :param yields: see :class:`FirstReplyRequest`.
    :param notify: see :class:`SentQuestion`.

    *Errors*: those of :func:`send_copies`, once the known recipients have been waited for; those of ``take``.
    """
    import trio  # slow, and a command that only sends does without it

    asked_at = time.monotonic()
    options = SendRequest(**request.message)

    async def send_again(copy: CopyResult, message: SendRequest) -> SendResult:
        results: list[CopyResult] = []
        await send(replace(request, message=message.payload(), to=copy.to, retry_to=copy.retry_to), results.append)
        [result] = results
        if result.sent is None:
            raise result.refusal()
        return result.sent

    async def wait_for_reply(copy: CopyResult) -> CopyAnswer:
        if copy.sent is None:
            return CopyAnswer(copy, error=copy.refusal())
        left_s = question_s(max(LAST_LOOK_S, asked_at + wait_s - time.monotonic()))
        question = SentQuestion(replace(options, wait_s=left_s), copy.sent, asked_at, yields=yields, notify=notify)
        try:
            answer = await question.wait_for_answer(replies.first, partial(send_again, copy))
        except SotbusError as error:
            return CopyAnswer(CopyResult(to=copy.to, sent=question.sent), error=error)
        latest = CopyResult(to=copy.to, sent=question.sent)
        if answer.line is not None:
            return CopyAnswer(latest, answer.line)
        fate = describe_fate(answer.receipt)
        if note := question.no_way_back:
            return CopyAnswer(latest, error=Refused(f"{note}. {fate}" if fate else note, NO_REPLY))
        return CopyAnswer(latest, fate=fate, has_turn_ended=has_turn_ended(answer.receipt))

    async def follow(copy: CopyResult) -> None:
        await take(await wait_for_reply(copy))

    def begin(copy: CopyResult) -> None:
        if copy.sent is not None:
            on_sent(copy)
        nursery.start_soon(follow, copy)

    failure = None
    try:
        async with trio.open_nursery() as nursery:
            try:
                await send(request, begin)
            except SotbusError as error:
                failure = error
    except BaseExceptionGroup as group:  # callers expect Ctrl-C or a broken pipe as it is
        raise group.exceptions[0] from None
    if failure is not None:
        raise failure
