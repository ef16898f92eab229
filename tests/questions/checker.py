"""The checker of a run. It reads only the journal, and imports nothing from sotbus."""

import math
from collections import Counter, defaultdict
from itertools import pairwise
from typing import NamedTuple

INSTANT_S = 1.0
"""Running time that the service may need between a step of its own and the handler's first or last line, in seconds."""

BUSY_INSTANT_S = 5.0

RECOVERY_S = 3.0
"""Seconds after a fault within which links return, and writes that have failed are tried again."""

STOP_S = 5.0
"""Seconds that a clean stop gives a running handler."""

SEND_S = 20.0
"""Seconds after which a send gives up on its node."""

WITHDRAWAL_S = 10.0
"""Seconds in which a cancelled ask finishes its send, and then withdraws it."""

SILENCE_S = 45.0
"""Seconds without a fault within which the service works off any backlog of a run."""

WILL_NOT_RUN = "will not run"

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
    who: str
    name: str
    start: float
    end: float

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
            self._check_reruns(history)
            self._check_replies(history)

    def _fail(self, entry, text):
        self.failures.append(Failure(entry.question, text))

    def _check_processes(self):
        for entry in _find(self._entries, "stuck"):
            self._fail(entry, f"stuck: {entry.what}")
        for entry in _find(self._entries, "exited"):
            was_ready = _find(self._entries, "ready", pid=entry.pid)
            is_disk_full = any(outage.touches(entry.since, entry.at) for outage in self._find_outages("fill"))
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
        """A handler begins only while an asker waits for it."""
        for position, began in enumerate(history):
            if began.kind != "began":
                continue
            self.seen["runs"] += 1
            deadlines = [self._find_deadline(asking, history) for asking in _find(history[:position], "asking")]
            deadline = max(deadlines, default=-math.inf)
            if deadline == -math.inf:
                self._fail(began, f"run {began.run} began, although no request was sent")
            elif self._running_s(deadline, began.at) > self._instant_s:
                self._fail(began, f"run {began.run} began {began.at - deadline:.1f} s after its asker's wait")

    def _find_deadline(self, asking, history):
        """Return the time after which the request of an ask must not begin."""
        ended = _first(history, "ended", attempt=asking.attempt)
        if ended is None:
            return math.inf
        if ended.outcome == "failed" and ended.is_certain:
            return -math.inf
        if ended.outcome == "timeout":
            return ended.at
        if ended.outcome == "cancelled" and self._is_way_clear(asking.at, ended.at + WITHDRAWAL_S):
            return ended.at + WITHDRAWAL_S
        # Nothing has withdrawn it. Its wait began before now, unless it was cancelled during a send, which goes on.
        sending_s = SEND_S if ended.outcome == "cancelled" else 0
        return ended.at + sending_s + asking.wait_s

    def _check_reruns(self, history):
        """A request runs again only if the service ended before it could store the result."""
        runs = _find(history, "began")
        for earlier, later in pairwise(runs):
            excuse = self._find_excuse(earlier, history)
            if excuse and earlier.pid != later.pid:
                self.seen[f"reruns: {excuse}"] += 1
            else:
                self._fail(later, f"it ran again as {later.run}, after run {earlier.run}")

    def _find_excuse(self, began, history):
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
        full = [outage for outage in self._find_outages("fill") if outage.who == SERVICE_DISK]
        full = [outage for outage in full if outage.start <= ended_at and returned_at <= outage.end]
        full_s = sum(outage.overlap_s(returned_at, ended_at) for outage in full)
        free_s = self._running_s(returned_at, ended_at) - full_s
        return bool(full) and free_s < RECOVERY_S + self._instant_s

    def _check_replies(self, history):
        """Each reply is what a handler has returned. Only a request that lost its result gets another error."""
        for position, reply in enumerate(history):
            if (reply.kind, reply.outcome) != ("ended", "reply"):
                continue
            before = history[:position]
            if _find(before, "returned", text=reply.text, error=reply.error):
                continue
            has_result = any(not self._find_excuse(began, history) for began in _find(before, "began"))
            if reply.error and WILL_NOT_RUN not in reply.text and not has_result and self._has_died(history):
                self.seen["error replies for interrupted requests"] += 1
            else:
                self._fail(reply, f"{reply.attempt} got a reply that no handler has returned: {reply.text!r}")

    def _has_died(self, history):
        """Check whether the service ended while this question may have been running, or about to."""
        return any(history[0].at < gone.at < history[-1].at for gone in _find(self._entries, "gone", who="service"))

    def _find_outages(self, name):
        return [outage for outage in self._outages if outage.name == name]

    def _is_way_clear(self, start, end):
        """Check that all nodes, links and disks were in order between these times."""
        if self._is_busy:
            return False
        return not any("@" in outage.who and outage.touches(start, end) for outage in self._outages)

    def _running_s(self, start, end):
        """Return the seconds between two times in which the service was not paused."""
        pauses = [outage for outage in self._find_outages("pause") if outage.who == "service"]
        return end - start - sum(pause.overlap_s(start, end) for pause in pauses)


def _list_outages(entries):
    outages = []
    for position, fault in enumerate(entries):
        if fault.kind == "fault":
            healed = _first(entries[position:], "healed", who=fault.who)
            outages.append(Outage(fault.who, fault.name, fault.at, healed.at if healed else math.inf))
    return outages


def _find(entries, kind, **fields):
    return [entry for entry in entries if entry["kind"] == kind and fields.items() <= entry.items()]


def _first(entries, kind, **fields):
    return next(iter(_find(entries, kind, **fields)), None)
