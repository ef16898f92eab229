"""The checker of a run. It reads only the journal, and imports nothing from sotbus."""

import math
from collections import Counter, defaultdict
from typing import NamedTuple

INSTANT_S = 1.0
"""Running time that the service may need between a step of its own and the handler's first or last line, in seconds."""

BUSY_INSTANT_S = 5.0

RECOVERY_S = 3.0
"""Seconds after a fault within which links return, and writes that have failed are tried again."""

STOP_S = 5.0
"""Seconds that a clean stop gives a running handler."""

LEARNING_S = 5.0
"""Seconds for which the way must be clear after a wait has ended, until the service's box knows of that."""

SEND_S = 20.0
"""Seconds after which a send gives up on its node."""

WITHDRAWAL_S = 10.0
"""Seconds in which a cancelled ask finishes its send, and then withdraws it."""

SILENCE_S = 45.0
"""Seconds without a fault within which the service works off any backlog of a run."""

WILL_NOT_RUN = "will not run"

VERDICTS = (WILL_NOT_RUN, "may have begun")
"""The receipts which show that the service's box knows of a wait's end."""

INTERRUPTED = "error: stage stopped during this request. It may have partly run, and will not run again."

UNSENT = ("not_found", "not filed")
"""The receipts of an ask that has ended before its request was sent."""

SERVICE_DISK = "disk@rig"


class Failure(NamedTuple):
    """A broken rule. ``question`` is empty if it is about no question."""

    question: str
    text: str

    def __str__(self):
        return f"{self.question}: {self.text}".removeprefix(": ")


class Outage(NamedTuple):
    """A fault. It may have effects from ``start`` to ``end``, and certainly has all between the other two times."""

    who: str
    name: str
    start: float
    end: float
    struck_at: float
    repairing_at: float

    def overlap_s(self, start, end):
        return max(0, min(self.end, end) - max(self.start, start))

    def touches(self, start, end):
        return self.start <= end and start <= self.end + RECOVERY_S


class Checker:
    """``failures`` lists the broken rules, and ``seen`` counts the cases that occurred.

    :param is_busy: other work may slow the run down, so that a node misses a timeout without any fault.
    """

    def __init__(self, entries, *, is_busy=False):
        self.failures = []
        self.seen = Counter()
        self._entries = list(entries)
        self._is_busy = is_busy
        self._instant_s = BUSY_INSTANT_S if is_busy else INSTANT_S
        self._outages = _list_outages(self._entries)
        self._check_processes()
        histories = defaultdict(list)
        for entry in self._entries:
            histories[entry.question].append(entry)
        histories.pop("", None)
        for history in histories.values():
            self._check_ends(history)
            self._check_receipts(history)
            self._check_beginnings(history)
            self._check_answered(history)
            self._check_replies(history)

    def _fail(self, entry, text):
        self.failures.append(Failure(entry.question, text))

    def _check_processes(self):
        for entry in _find(self._entries, "stuck"):
            self._fail(entry, f"stuck: {entry.what}")
        for entry in _find(self._entries, "exited"):
            was_ready = _find(self._entries, "ready", pid=entry.pid)
            is_disk_full = any(outage.touches(entry.since, entry.at) for outage in self._find_disk_outages())
            if is_disk_full and not was_ready:
                self.seen["starts that failed on a full disk"] += 1
            else:
                self._fail(entry, f"{entry.who} exited by itself, with status {entry.status}")

    def _check_ends(self, history):
        """Each ask ends, and only a fault makes it fail. A wait that outlasts all faults gets a reply."""
        for asking in _find(history, "asking"):
            ended = _first(history, "ended", attempt=asking.attempt)
            if ended is None:
                self._fail(asking, f"{asking.attempt} never ended")
                continue
            self.seen[f"asks that ended as {ended.outcome}"] += 1
            if ended.outcome == "failed" and self._is_way_clear(asking.at, ended.at):
                self._fail(ended, f"{asking.attempt} failed without a fault: {ended.why}")
            if ended.outcome == "timeout":
                self._check_timeout(asking, ended)
            if ended.outcome == "reply" and "status" in ended and ended.status != int(ended.error):
                self._fail(ended, f"{asking.attempt} has exit status {ended.status} for its reply")

    def _check_timeout(self, asking, ended):
        if ended.at < asking.at + asking.wait_s:
            self._fail(ended, f"{asking.attempt} timed out early")
        last_trouble = max([asking.at, *(outage.end for outage in self._outages if outage.start < ended.at)])
        if ended.at - last_trouble > SILENCE_S:
            self._fail(ended, f"{asking.attempt} got no answer, long after the last fault")

    def _check_receipts(self, history):
        for position, receipt in enumerate(history):
            if receipt.kind != "receipt":
                continue
            self.seen[f"receipts that said {receipt.state}"] += 1
            if receipt.state == WILL_NOT_RUN:
                self._check_never_ran(receipt, history[:position], history[position:])
            if receipt.state == "replied" and not _find(history[:position], "returned") and not self._has_died(history):
                self._fail(receipt, f"the receipt of {receipt.attempt} says replied, but no handler has returned")
            if not self._is_state_allowed(receipt, history):
                self._fail(receipt, f"the receipt of {receipt.attempt} says {receipt.state}")

    def _check_never_ran(self, receipt, before, after):
        if _find(before, "began"):
            self._fail(receipt, f"it had begun before the receipt of {receipt.attempt} said that it will not run")
        following = next((entry for entry in after if entry.kind in ("asking", "began")), None)
        if following is not None and following.kind == "began":
            self._fail(receipt, f"it began after the receipt of {receipt.attempt} said that it will not run")

    def _is_state_allowed(self, receipt, history):
        if receipt.state in ("replied", WILL_NOT_RUN):
            return True
        ended = _first(history, "ended", attempt=receipt.attempt)
        may_be_unsent = ended.outcome != "timeout" and not (receipt.is_final and _find(history, "began"))
        if receipt.state in UNSENT:
            return may_be_unsent
        if receipt.is_final:  # a node that was interrupted in the middle of a send cannot tell
            return receipt.state == "unknown" and may_be_unsent
        is_being_withdrawn = ended.outcome == "cancelled" and receipt.at < ended.at + WITHDRAWAL_S
        if receipt.state == "may have begun" or is_being_withdrawn:
            return True
        asking = _first(history, "asking", attempt=receipt.attempt)
        since = -math.inf if receipt.state == "held" else asking.at  # it may follow a backlog of held mail
        return not self._is_way_clear(since, receipt.at)

    def _check_beginnings(self, history):
        """A handler begins at most once, and not after its box has learnt that nobody waits for it."""
        runs = _find(history, "began")
        for later in runs[1:]:
            self._fail(later, f"it began again as {later.run}, after run {runs[0].run}")
        self._count_abandoned(history)
        if not runs:
            return
        self.seen["runs"] += 1
        began = runs[0]
        deadline = self._find_deadline(_find(history[: history.index(began)], "asking"), history)
        if deadline == -math.inf:
            self._fail(began, f"run {began.run} began, although no request had left its asker's box during a wait")
        elif self._running_s(deadline, began.at) > self._instant_s:
            self._fail(began, f"run {began.run} began {began.at - deadline:.1f} s after its box had to know of the end")

    def _count_abandoned(self, history):
        """Count the waits that were given up during a fault, and whose requests have not begun."""
        for ended in _find(history, "ended"):
            has_begun = any(began.at < ended.at for began in _find(history, "began"))
            if ended.outcome not in ("cancelled", "killed") or has_begun:
                continue
            for outage in self._find_obstacles():
                if outage.struck_at < ended.at < outage.repairing_at:
                    part = outage.who.partition("@")[0]
                    self.seen[f"waits for unbegun requests that were {ended.outcome} during {outage.name} {part}"] += 1

    def _find_deadline(self, askings, history):
        """Return the time after which the request of these asks must not begin. It is ``-inf`` if it never may."""
        deadline = limit = -math.inf
        for asking in askings:
            ended = _first(history, "ended", attempt=asking.attempt)
            if ended is None:
                return math.inf
            if (ended.outcome == "failed" and ended.is_certain) or self._was_held(asking, ended):
                continue
            if deadline < asking.at:  # otherwise its key may have found the earlier request, with that one's limit
                limit = -math.inf
            limit = max(limit, _find_limit(asking, ended))
            deadline = max(deadline, min(limit, self._find_learnt_at(ended, history)))
        return deadline

    def _was_held(self, asking, ended):
        """Check whether no message could leave the asker's box, from before a wait until after its end."""
        return any(
            outage.name in ("reset", "kill", "stop")
            and outage.struck_at < asking.at
            and ended.at + self._instant_s < outage.repairing_at
            for outage in self._find_obstacles()
        )

    def _find_learnt_at(self, ended, history):
        """Return the time by which the service's box must know that a wait has ended."""
        receipts = _find(history, "receipt", attempt=ended.attempt)
        verdict_at = min((receipt.at for receipt in receipts if receipt.state in VERDICTS), default=math.inf)
        if self._is_busy:
            return verdict_at
        clear_at = ended.at
        for outage in self._find_obstacles():
            if outage.start < clear_at + LEARNING_S:
                clear_at = max(clear_at, outage.end)
        return min(verdict_at, clear_at + LEARNING_S)

    def _check_answered(self, history):
        """A request that has begun is answered, or its service's owner is told that it was interrupted."""
        began = _first(history, "began")
        if began is None:
            return
        is_answered = _find(history, "ended", outcome="reply") or _find(history, "receipt", state="replied")
        is_reported = _find(history, "reported")
        if is_reported:
            self.seen["interrupted requests that the owner was told of"] += 1
        if is_reported and not self._find_loss(began, history):
            self._fail(began, f"run {began.run} was reported as interrupted, although its result must be stored")
        if not (is_answered or is_reported):
            self._fail(began, f"run {began.run} was neither answered nor reported as interrupted")

    def _find_loss(self, began, history):
        """Return why the result of a run may be lost, or None."""
        gone = _first(self._entries, "gone", who="service", pid=began.pid)
        if gone is None:
            return None
        returned = _first(history, "returned", run=began.run)
        end = [outage for outage in self._outages if outage.who == "service" and outage.start <= gone.at][-1]
        if returned is None:
            is_cut_off = end.name == "kill" or gone.at - end.start >= STOP_S
            return f"{end.name} during the handler" if is_cut_off else None
        if self._was_disk_full(returned.at, max(returned.at, end.start)):
            return f"{end.name} on a full disk"
        was_answered = any(ended.at < end.start for ended in _find(history, "ended", outcome="reply"))
        if end.name == "kill" and self._running_s(returned.at, end.start) < self._instant_s and not was_answered:
            return "kill as the handler returned"
        return None

    def _was_disk_full(self, returned_at, ended_at):
        """Check whether the service has had no time to write between these times."""
        full = [outage for outage in self._outages if outage.who == SERVICE_DISK]
        full = [outage for outage in full if outage.start <= ended_at and returned_at <= outage.end]
        full_s = sum(outage.overlap_s(returned_at, ended_at) for outage in full)
        free_s = self._running_s(returned_at, ended_at) - full_s
        return bool(full) and free_s < RECOVERY_S + self._instant_s

    def _check_replies(self, history):
        """Each reply is what a handler has returned. Only a request that lost its result is called interrupted."""
        for position, reply in enumerate(history):
            if (reply.kind, reply.outcome) != ("ended", "reply"):
                continue
            before = history[:position]
            if _find(before, "returned", text=reply.text, error=reply.error):
                continue
            began = _first(before, "began")
            if began:
                loss = self._find_loss(began, history)
            else:
                loss = "an end before the handler's first line" if self._has_died(history) else None
            if reply.error and reply.text == INTERRUPTED and loss:
                self.seen[f"replies that said interrupted: {loss}"] += 1
            else:
                self._fail(reply, f"{reply.attempt} got a reply that no handler has returned: {reply.text!r}")

    def _has_died(self, history):
        """Check whether the service ended while this question may have been running, or about to."""
        return any(history[0].at < gone.at < history[-1].at for gone in _find(self._entries, "gone", who="service"))

    def _find_disk_outages(self):
        return [outage for outage in self._outages if outage.who.startswith("disk@")]

    def _find_obstacles(self):
        """Return the outages of nodes, links and disks, in the order of their starts."""
        return [outage for outage in self._outages if "@" in outage.who]

    def _is_way_clear(self, start, end):
        """Check that all nodes, links and disks were in order between these times."""
        if self._is_busy:
            return False
        return not any(outage.touches(start, end) for outage in self._find_obstacles())

    def _running_s(self, start, end):
        """Return the seconds between two times in which the service was not paused."""
        pauses = [outage for outage in self._outages if (outage.who, outage.name) == ("service", "pause")]
        return end - start - sum(pause.overlap_s(start, end) for pause in pauses)


def _find_limit(asking, ended):
    """Return the time at which the request of an ask ends, even if nothing withdraws it."""
    if ended.outcome == "timeout":
        return ended.at
    sending_s = SEND_S if ended.outcome == "cancelled" else 0  # its wait begins after the send, which goes on
    return ended.at + sending_s + asking.wait_s


def _list_outages(entries):
    outages = []
    for position, fault in enumerate(entries):
        if fault.kind == "fault":
            steps = [_first(entries[position:], kind, who=fault.who) for kind in ("healed", "struck", "repairing")]
            times = [step.at if step else math.inf for step in steps]
            outages.append(Outage(fault.who, fault.name, fault.at, *times))
    return outages


def _find(entries, kind, **fields):
    return [entry for entry in entries if entry["kind"] == kind and fields.items() <= entry.items()]


def _first(entries, kind, **fields):
    return next(iter(_find(entries, kind, **fields)), None)
