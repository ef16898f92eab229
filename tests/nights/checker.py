"""The verdict on a night. It rests on the journal alone, and uses none of the product's code or constants."""

import re
from collections import Counter, defaultdict
from itertools import pairwise, takewhile
from typing import NamedTuple

from nights.journal import time_of
from nights.timeline import ERRORS, GONE, HALTS, NEVER, OBSTACLES, Timeline, after_total, after_unbroken, has_word

MINUTE, HOUR = 60, 3600

SOON_S = 100
"""Seconds for a step that nothing hinders. A link that was down is tried again once a minute."""

LATE_S = 180
"""Seconds by which a report may be late: it is confirmed, merged with others, and sent."""

CROSSING_S = 12
"""Seconds within which a node cannot tell whether a question was read before or after its recipient's next message."""

CROSSED = "mail sent in the seconds before a question was read counted as its answer"

ALL_WELL = "Nothing needs you"

FINISHED = "ended its turn without replying"

REPORTS = {
    "has died": (["died"], MINUTE),
    "is no longer running": (GONE, MINUTE),
    "was closed": (["closed"], 10 * MINUTE),
    "was replaced by a new conversation": (GONE, MINUTE),
    "is suspended": (["suspended"], 30),
    "has waited at a dialog": (["blocked"], 5 * MINUTE),
    "has hit a usage limit": (["limit"], 30),
    "cannot reach its model": (["outage"], 30),
    "was refused by its model's service": (["login"], 30),
    "cannot be woken": (["deaf"], 30),
    "has not read its mail": (["deaf"], 30),
    "is paused by its user": (["paused"], 30),
}
"""The words of each report, the conditions that make it true, and how long one must have lasted at least."""

CLAIMS = {
    **{f"It {words}": conditions for words, (conditions, _) in REPORTS.items()},
    "It is blocked": ["blocked"],
    "It is paused": ["paused"],
    "which is not running": GONE,
    "which is paused": ["paused"],
}
"""The same for the words of notices and copies."""


class Work(NamedTuple):
    """Something that an agent must get.

    :param box: where it is at the time ``since``.
    :param is_awaited: whether the agent or the person has asked for it.
    :param is_thanks: whether it is a reply that nobody awaited.
    :param via: other boxes that it must pass, wherever the agent runs.
    """

    what: str
    to: str
    box: str
    since: float
    seen_at: float
    is_awaited: bool
    is_thanks: bool = False
    via: tuple = ()


def first(entries):
    return min((entry.at for entry in entries), default=NEVER)


class Checker(Timeline):
    """``failures`` are the broken promises, and ``undecided`` those for which the night has been too short.

    ``excused`` counts the work that was neither seen nor reported, by the reason why that is right.
    """

    def __init__(self, layout, entries):
        entries = list(entries)
        night = list(takewhile(lambda entry: entry.kind != "morning", entries))
        super().__init__(layout, night)
        self.failures, self.undecided, self.excused = [], [], Counter()
        self._grounds = defaultdict(set)  # for each agent, the period in which work waited on it
        self._sent = [entry for entry in self.find("sending") if self._was_accepted(entry)]
        for sent in self._sent:
            (self._check_job if sent.action == "job" else self._check_mail)(sent)
        for name in self.agents:
            self._check_agent(name)
        for channel in ("inbox", "phone"):
            self._check_reports(channel)
        self._check_morning(entries[len(night) :])

    def _check_morning(self, entries):
        """Require that the commands which ``top`` showed have worked, and have emptied its list."""
        for entry in entries:
            if entry.kind == "pasted" and entry.status != 0:
                self._fail(entry.at, f"'{entry.command}' failed: {entry.output}")
        lists = [entry for entry in entries if entry.kind == "top"]
        if lists and not lists[-1].text.startswith(ALL_WELL):
            self._fail(lists[-1].at, f"the person could not empty the list: {lists[-1].text}")

    def _fail(self, at, text):
        self.failures.append(f"{time_of(min(at, self.dawn))} {text}")

    def _require(self, done_at, due_at, period, text):
        """Require a step by a deadline. If that never came but its period goes on, the night must go on too."""
        if due_at < done_at:
            self._fail(due_at, text)
        elif done_at == NEVER and self.dawn in period:
            self.undecided.append(text)

    def _box(self, sent):
        return sent.box or self.place(sent.who, sent.at)

    def _question(self, reply):
        return self.find("sending", token=reply.re)[0]

    def _recipient(self, sent):
        return sent.to or self._question(sent).who

    def _copies(self, kind, who, token):
        """Return the entries that carry a message itself, and not a quotation of it."""
        return [entry for entry in self.find(kind, who) if re.search(rf"(?m)(^|message: ){token}( \w+)?$", entry.text)]

    def _was_accepted(self, sent):
        results, to = self.find("sent", token=sent.token), self._recipient(sent)
        if results and results[0].status == 0:
            return True
        recent = self.between(max(0, sent.at - SOON_S), min(first(results), sent.at + 1))
        is_skewed = self.layout.shares_home and first(self.find("event", name="set_date")) < sent.at
        is_troubled = is_skewed or not recent <= self.connected(*self.layout.boxes)
        if results and not is_troubled and not (sent.to and recent & self.when(to, *GONE)):
            self._fail(sent.at, f"{sent.token} was refused: {results[0].output.strip()}")
        self.excused["the sender got an error, or was killed while it sent"] += 1
        self._grounds[to] |= self.between(sent.at)  # it may have been filed all the same
        return False

    # Work is seen or reported

    def _check_mail(self, sent):
        to, question = self._recipient(sent), sent.re and self._question(sent)
        if to == "human":
            self._check_mail_for_person(sent, question.box if question else self.layout.inbox or self._box(sent))
            return
        seen = self._copies("saw", to, sent.token)
        self._check_once(seen, sent.token)
        if len(seen) == 1 and seen[0].id:
            self._check_once(self.find("reminded", to, seen[0].id), f"the reminder of {sent.token}")
        is_awaited = sent.who == "human" or bool(question in self._sent and question.expect_s)
        is_for_conversation = question or int(sent.at) in self.when(to, *GONE)
        # A question still carries the old conversation's ID if a full disk has kept the new one from registering.
        was_cleared = any(
            self.between(entry.at, (question or sent).at) <= self._full(to) or entry.at > (question or sent).at
            for entry in self.find("clear", to)
        )
        was_passed_on = seen and not self.between(sent.at, first(seen)) & self.when(to, *GONE)
        if is_for_conversation and was_cleared and not (is_awaited or was_passed_on):
            self.excused["ordinary mail for a conversation that was cleared"] += 1
            self._grounds[to] |= self.between(sent.at)
        elif not self._returns(sent):
            # A reply goes to the box from which the question came, even if the conversation has moved on.
            since = self._arrival(sent, self._box(question)) if question else sent.at
            box = self._box(question or sent) if since < NEVER else self._box(sent)
            work = Work(sent.token, to, box, since if since < NEVER else sent.at, first(seen), is_awaited)
            if question:
                work = work._replace(is_thanks=not is_awaited, via=(self._box(question),))
            self._check_work(work)
        if sent.expect_s:
            self._check_question(sent, first(seen))

    def _returns(self, sent):
        found = [*self.find("saw", sent.who, sent.token), *self.find("inbox", None, sent.token)]
        return [entry for entry in found if "was not delivered" in entry.text]

    def _was_held(self, sent):
        return any('"held"' in result.output for result in self.find("sent", token=sent.token))

    def _arrival(self, sent, box):
        if not self._was_held(sent):
            return sent.at
        return after_unbroken(self.connected(self._box(sent), box) & self.between(sent.at), SOON_S)

    def _check_mail_for_person(self, sent, inbox):
        box, later = self._box(sent), self.between(sent.at)
        for channel, period in (("inbox", self.connected(box, inbox) & later), ("phone", self.online(box) & later)):
            if channel == "phone" and self._arrival(sent, inbox) == sent.at:
                period = self.online(inbox) & later
            got = self._copies(channel, None, sent.token)
            self._require(first(got), after_unbroken(period, LATE_S), period, f"{sent.token} missed the {channel}")
            self._check_once(got, sent.token)
        if got and not has_word(got[0].text, sent.who):
            self._fail(got[0].at, f"the phone did not name {sent.who}: {got[0].text}")

    def _check_job(self, job):
        box, seen = self._box(job), self.find("saw", job.who, job.token)
        ended_at = first(self.find("job_ended", job.token))
        lost_at = first(entry for entry in self.find("event", box) if entry.name in HALTS and entry.at > job.at)
        late = [entry for entry in seen if "still running" in entry.text]
        ends = [entry for entry in seen if entry not in late]
        self._check_once(late, f"the lateness of {job.token}")
        self._check_once(ends, job.token)
        outcomes = ["failed" if job.fails else "succeeded"] * (ended_at < first(ends))
        outcomes += ["unknown"] * (lost_at <= after_total(self.connected(box) & self.between(ended_at), 10))
        if ends and not any(word in ends[0].text for word in outcomes):
            self._fail(ends[0].at, f"a false result: {ends[0].text}")
        running = self.between(job.at, min(ended_at, lost_at)) - self.when(box, "off")
        if late and len(running & self.between(0, first(late))) < job.expect_s - 10:
            self._fail(first(late), f"a false notice: {late[0].text}")
        if job.expect_s and len(running - self.when(box, "full")) > job.expect_s + SOON_S:
            since = after_total(running, job.expect_s)
            self._check_work(Work(f"the lateness of {job.token}", job.who, box, since, first(seen), True))
        self._check_open_work(job.who, running - self.between(ended_at), job.token)
        self._check_work(Work(job.token, job.who, box, min(ended_at, lost_at), first(ends), True))
        for full in self.episodes(box, "full"):
            period = full & self.online(box) & self.between(ended_at, first(ends))
            told_at = first(self.find("phone", box, "cannot write"))
            self._require(told_at, after_unbroken(period, LATE_S), period, f"the full disk hid the end of {job.token}")

    def _check_question(self, sent, read_at):
        asker, to, box, deadline = sent.who, sent.to, self._box(sent), sent.at + sent.expect_s
        notices = [entry for entry in self.find("saw", asker, sent.token) if "No reply from" in entry.text]
        answers = [
            other
            for other in self.find("sending")
            if other in self._sent or self._copies("saw", asker, other.token)  # it may be filed despite an error
            if (other.who, self._recipient(other)) == (to, asker) and other.at > read_at
            if other.re in ("", sent.token) or not self._question(other).expect_s or first(notices) < other.at
        ]
        answered_at = min((self._arrival(answer, box) for answer in answers), default=NEVER)
        got_at = first(entry for answer in answers for entry in self._copies("saw", asker, answer.token))
        ended_at = min(got_at, first([*notices, *self._returns(sent)]))
        self._check_once(notices, f"the notice for {sent.token}")
        for notice in notices[:1]:
            self._check_unanswered(sent, notice, read_at, answers)
        visible = self.reachable(to, box) & self.between(sent.at, first(answers))
        hopeless = self.episodes(to, *GONE, "blocked", "suspended")
        early_at = min((after_unbroken(episode & visible, 2 * SOON_S) for episode in hopeless), default=NEVER)
        since = min(early_at, after_unbroken(self.connected(box) & self.between(deadline), SOON_S))
        is_certainly_open = self.between(sent.at) - self.between(min(first(answers), ended_at, deadline))
        self._check_open_work(
            asker, is_certainly_open - self.between(min(self.when(to, *OBSTACLES) | {NEVER})), sent.token
        )
        self._grounds[asker] |= self.between(sent.at, ended_at)
        if self._may_have_missed(sent, answers):
            self.excused["a node stopped just after a reply to other mail, which may then not count as an answer"] += 1
            self._grounds[asker] |= self.between(sent.at, first(notices))
        if since < answered_at and not notices and self._was_crossed(sent, read_at):
            self.excused[CROSSED] += 1
        elif since < answered_at:
            self._check_work(Work(f"an answer or a notice for {sent.token}", asker, box, since, ended_at, True))
        elif min(answered_at, ended_at) == NEVER and self.dawn in self.connected(box):
            self.undecided.append(sent.token)
        obstacles = [notice for notice in notices if FINISHED not in notice.text]  # the others are early timeouts
        needs_report = first(obstacles) < deadline - 10 and not answers
        if needs_report and self._was_crossed(sent, read_at):
            self.excused[CROSSED] += 1
        elif needs_report:
            period = self.connected(box) & self.online(box) & self.between(deadline)
            told_at = first([*self.find("phone", None, to), *self.find("phone", None, f"{asker} .* deadline")])
            self._require(
                told_at, after_unbroken(period, 2 * LATE_S), period, f"nobody heard of {sent.token}'s deadline"
            )

    def _was_crossed(self, question, read_at):
        """Check whether a question's recipient wrote to the asker just before reading it."""
        return any(
            (other.who, other.to) == (question.to, question.who)
            and max(question.at, read_at - CROSSING_S) <= other.at <= read_at
            for other in self._sent
        )

    def _may_have_missed(self, question, answers):
        """Check whether a question's only answers are replies to other mail, which its node had no time to judge.

        The next node cannot tell whether they were written after the question was read.
        """
        stops = [event.at for event in self.find("event", self._box(question)) if event.name in (*HALTS, "kill_node")]
        return bool(answers) and all(
            answer.re not in ("", question.token) and any(0 <= at - answer.at <= CROSSING_S for at in stops)
            for answer in answers
        )

    def _check_open_work(self, name, period, what):
        """Require a report if an agent dies while it has a job or a question open."""
        self._grounds[name] |= period
        for death in self.episodes(name, "died", "ended"):
            if min(death) - 1 in period and self.place(name, min(death)) == self.place(name, min(period)):
                self._check_told(name, death, MINUTE, f"died with {what} open")

    def _check_work(self, work):
        name, waiting = work.to, self.between(work.since, work.seen_at)
        may_be_answer = any(sent.expect_s for sent in self.find("sending", name))
        self._grounds[name] |= waiting - self.when(name, *GONE) if work.is_thanks and not may_be_answer else waiting
        if work.seen_at == NEVER and any(self._is_of_lost_clear(name, entry) for entry in self.find("inbox")):
            self.excused["reported instead of passed on, since a full disk hid both a resume and a /clear"] += 1
            return
        path = self.reachable(name, work.box, *work.via)
        is_quick = self.between(max(0, work.since - SOON_S), work.since + 5) <= path
        arrived_at = work.since if is_quick else after_unbroken(path & waiting, SOON_S)
        there = self.reachable(name, self.place(name, arrived_at)) & self.between(arrived_at, work.seen_at)
        free = there - self.when(name, *OBSTACLES, "busy")
        is_moving = (there | path & waiting) - self.when(name, *OBSTACLES)
        self._require(work.seen_at, after_unbroken(free, SOON_S), is_moving, f"{name} did not get {work.what}")
        resumed_at = max((max(pause) for pause in self.episodes(name, "paused") if max(pause) + 1 in there), default=0)
        stuck = there & self.between(resumed_at) - self.when(name, "paused")
        endings = GONE if work.is_awaited else ("died", "ended")
        for episode in self.episodes(name, "suspended", *(() if work.is_thanks else endings)):
            if episode & stuck and not work.is_awaited and self._seems_closed(name, min(episode)):
                self.excused["ordinary mail for a closed agent, whose next run a full disk hid"] += 1
            else:
                self._check_told(name, episode & stuck, 10 * MINUTE, f"did not get {work.what}")
        for episode in self.episodes(name, "deaf"):
            self._check_told(name, episode & stuck - self.when(name, "busy"), 10 * MINUTE, f"did not get {work.what}")
        for episode in self.episodes(name, "paused") if work.is_awaited else ():
            clears = [entry.at for entry in self.find("clear", name) if int(entry.at) in episode & there]
            what = f"was paused, and did not get {work.what}"
            self._check_told(name, episode & there, 10 * MINUTE, what, restarts=clears)  # the mail is filed anew
        if work.seen_at == NEVER:
            self._excuse(work, waiting - path if arrived_at == NEVER else set(), there)

    def _seems_closed(self, name, at):
        """Check whether an agent that was closed has been resumed, and has died, while nothing could be written."""
        run = self.between(self.last_start(name, at).at, at)
        return at in self.when(name, "died") and min(run) in self.when(name, "closed") and run <= self._full(name)

    def _is_of_lost_clear(self, name, report):
        """Check whether a report is of a conversation that was resumed and cleared while nothing could be written."""
        return any(f"{name} {words}" in report.text for words in ("was closed", "is no longer running")) and any(
            start.at < clear.at < report.at and self.between(start.at, clear.at) <= self._full(name)
            for start in self.find("started", name, source="resume")
            for clear in self.find("clear", name)
        )

    def _excuse(self, work, held, there):
        """Account for work that was never seen. ``held`` is the period in which a link kept it back."""
        if self.dawn in there:
            if self.dawn in self.when(work.to, "paused", "closed") and not work.is_awaited:
                self.excused["ordinary mail for an agent that the person paused or closed"] += 1
            elif self.dawn in self.when(work.to, *GONE) and work.is_thanks:
                self.excused["a reply that nobody awaited, for an agent that has ended"] += 1
        elif self.dawn not in self.connected(work.box) or not held or self.when(self.place(work.to, NEVER), "full"):
            self.excused["its box stayed off, asleep or full"] += 1
        elif self.layout.roams:
            self.excused["a roaming link stayed down"] += 1
        elif not self.layout.shares_home or work.what[0] == "r":
            period = held & self.connected(work.box)
            told_at = first(self.find("phone", None, "the link to|cannot write"))
            self._require(told_at, after_unbroken(period, HOUR + 5 * LATE_S), period, f"{work.what} waited on a link")
        else:
            self.excused["its box stayed off, asleep or full"] += 1

    def _check_agent(self, name):
        taken_over = self.when(name, "paused", "suspended")
        for episode in self.episodes(name, "blocked"):
            self._check_told(name, episode - self.when(name, "suspended"), 5 * MINUTE, "was at a dialog")
        for error in ERRORS:
            for episode in self.episodes(name, error):
                self._check_told(name, episode - taken_over, (5 if error == "login" else 10) * MINUTE, f"met a {error}")
        for episode in self.episodes(name, "limit", "outage"):
            period = episode & self.reachable(name) - self.when(name, "no model", "deaf") - taken_over
            wait_s = min(30 * MINUTE, 2 * MINUTE + len(episode & self.when(name, "no model"))) + LATE_S
            ended_at = NEVER if self.dawn in episode else max(episode)
            self._require(ended_at, after_unbroken(period, wait_s), period, f"{name} did not go on with its model back")
        self._grounds[name] |= self.when(name, "busy", *ERRORS)
        for turn in self.episodes(name, "busy"):
            is_wake = any(int(entry.at) == min(turn) for entry in self.find("turn", name, is_wake=True))
            cut_short = self.when(name, "died", "ended") if is_wake else self.when(name, "died")
            if len(turn) > 2 and max(turn) in cut_short and turn <= self.between(0) - self._full(name):
                self._check_open_work(name, turn, "a turn")

    def _full(self, name):
        return set().union(*(self.when(name, box) & self.when(box, "full") for box in self.layout.boxes))

    def _fresh_starts(self, box):
        """Yield the times at which a node starts, and cannot know for how long its box was awake before."""
        has_slept = False
        for event in self.find("event", box):
            if event.name == "boot" or (event.name == "kill_node" and has_slept):
                yield event.at
            has_slept = event.name == "sleep" or (has_slept and event.name != "boot")

    def _check_told(self, name, period, patience_s, what, restarts=()):
        """Require that the inbox and the phone name an agent, once it has been stuck for long enough.

        :param restarts: the times at which the patience begins again, besides those at which the node does.
        """
        if not (period := period & self.reachable(name)):
            return
        box, began, trouble = self.place(name, min(period)), min(period), self.when(name, *OBSTACLES)
        while began - 1 in trouble:
            began -= 1
        due_at = after_total(period, patience_s + LATE_S)
        for at in sorted([*self._fresh_starts(box), *restarts]):
            if at < due_at - LATE_S + MINUTE:
                due_at = after_total(period & self.between(at), patience_s + LATE_S)
        shared = [
            words for words, (kinds, _) in REPORTS.items() if kinds[0] in ERRORS and period & self.when(name, *kinds)
        ]
        for channel, path in (("inbox", self.connected(box, self.layout.inbox or box)), ("phone", self.online(box))):
            words = "|".join([name, *shared * (channel == "phone")])  # those at one limit share a notification
            told = [entry for entry in self.find(channel, None, words) if entry.at > began and not _is_mail(entry)]
            by = after_unbroken(path & self.between(due_at - SOON_S), SOON_S)
            self._require(first(told), by, path & period, f"{name} {what}, and the {channel} did not say so")

    # Nothing is false or repeated

    def _check_once(self, entries, what):
        for earlier, later in pairwise(entries):
            is_unconfirmed = self.when(later.who, "died", "ended") | self._full(later.who)
            if self.between(earlier.at, later.at) & is_unconfirmed:
                self.excused["shown twice, since a death or a full disk kept it from being marked as read"] += 1
            else:
                self._fail(later.at, f"{later.who} got {what} twice")

    def _check_claims(self, entry, name, since, text):
        for words, conditions in CLAIMS.items():
            if words in text and not self.when(name, *conditions) & self.between(since, entry.at):
                self._fail(entry.at, f"'{words}' is false of {name}: {entry.text}")

    def _check_unanswered(self, sent, notice, read_at, answers):
        box, deadline = self._box(sent), sent.at + sent.expect_s
        self._check_claims(notice, sent.to, sent.at, notice.text)
        there = self.place(sent.to, notice.at)
        set_at, kills = first(self.find("event", there, name="set_date")), self.find("event", there, name="kill_node")
        if "no sign of progress" in notice.text and any(set_at < kill.at < notice.at for kill in kills):
            self.excused["a restarted node took a change of the date for an agent's silence"] += 1
            return
        if self._was_answer_refused(box, notice, answers):
            self.excused["a notice overtook a held answer that a full disk had refused"] += 1
            answers = []
        clears = {int(entry.at) for entry in self.find("clear", sent.to)}
        hindered = (self.when(sent.to, *OBSTACLES) | clears) & self.between(sent.at, notice.at)
        awake_at = after_total(self.connected(box) & self.between(deadline), 0)
        has_finished = FINISHED in notice.text
        is_on_screen = any(entry.text.endswith(" screen") for entry in self._copies("saw", sent.to, sent.token))
        for problem, is_so in {
            "it is early without a cause": notice.at < deadline - 10 and not hindered and not has_finished,
            "it had not finished": has_finished and (read_at > notice.at or not (is_on_screen or hindered)),
            "it was not read": "It has read" in notice.text and read_at > notice.at,
            "it was not running": re.search("It is (running|idle|still working|waiting)", notice.text)
            and self.between(deadline - 30, notice.at) <= self.when(sent.to, *GONE),
            "nothing was cleared": "was replaced" in notice.text and not hindered & clears,
            "the answer was on its way": not hindered & self.between(0, first(answers))
            and any(
                answer.at < awake_at - 10
                and self._arrival(answer, box) <= awake_at + (SOON_S + 45) * (awake_at > deadline)
                for answer in answers
                if answer.re in ("", sent.token)  # after a reply to other mail, "No reply" is still true
            ),
        }.items():
            if is_so:
                self._fail(notice.at, f"a false notice, since {problem}: {notice.text}")

    def _was_answer_refused(self, box, notice, answers):
        """Check whether the answers were held, and a notice came before their next try after a full disk."""
        was_full = self.when(box, "full") & self.between(max(0, notice.at - MINUTE), notice.at)
        return bool(was_full and answers) and all(self._was_held(answer) for answer in answers)

    def _check_reports(self, channel):
        counts = Counter()
        for entry in self.find(channel):
            text = re.sub(r"^\(\d+ times\) ", "", entry.text)
            stalls = re.findall(rf"(?m)^(\w+)(?: on \S+)? ({'|'.join(REPORTS)})", text)
            if "Copy of a notice" in text or "by its deadline" in text or "was not delivered" in text:
                self._check_forwarded(entry, counts)
            elif stalls:
                for name, words in stalls:
                    counts[name, words] += 1 + (text != entry.text)
                    self._check_stall(entry, name, words, counts[name, words])
            elif moved := re.search(r"(?m)^(\w+)(?: on \S+)? was resumed on \w+\.(\w+), and its mail has not", text):
                counts[moved[0]] += 1
                apart = self.when(*moved.groups()) & self.between(0, entry.at) - self.connected(*self.layout.boxes)
                if len(apart) < 10 * MINUTE - SOON_S or counts[moved[0]] > 1:
                    self._fail(entry.at, f"a false or repeated report: {text}")
            elif "the link to" in text:
                counts[entry.who, text] += 1
                down = self.between(0, entry.at) - self.connected(*self.layout.boxes)
                if len(down) < HOUR - 10 or self.layout.roams or counts[entry.who, text] > 1:
                    self._fail(entry.at, f"a false or repeated report: {text}")
            elif "cannot write" in text:
                counts[entry.who] += 1
                episodes = sum(min(full) <= entry.at for full in self.episodes(entry.who, "full"))
                self._check_count(entry, counts[entry.who], episodes)
            elif not _is_mail(entry):
                self._fail(entry.at, f"the {channel} got something unexpected: {text}")

    def _check_count(self, entry, count, episodes):
        """Allow one report for each episode, and a notification for each node that could not know of the last."""
        starts = {int(event.at) for event in self.find("event", entry.who) if event.name in ("kill_node", "boot")}
        if count > episodes + len(starts & self.when(entry.who, "full")) * (entry.kind == "phone"):
            self._fail(entry.at, f"a false or a repeated report on the {entry.kind}: {entry.text}")
        elif count > episodes:
            self.excused["a node that restarted on a full disk repeated a notification"] += 1

    def _check_stall(self, entry, name, words, count):
        if count == 1 and self._is_of_lost_clear(name, entry):
            return
        conditions, least_s = REPORTS[words]
        if count == 1 and words == "was closed" and self._was_cleared_in_the_past(name, entry):
            self.excused["after the date was set back, a cleared conversation counted as its agent's last"] += 1
            return
        before = self.between(0, entry.at)
        episodes = [episode & before for episode in self.episodes(name, *conditions) if episode & self._grounds[name]]
        is_prolonged = conditions[0] in GONE and self._has_ended_unrecorded(name, entry)
        episodes = [episode for episode in episodes if is_prolonged or len(episode) >= least_s - 10]
        if not episodes:
            self._fail(entry.at, f"a false report on the {entry.kind}: {entry.text}")
        elif count > len(episodes):
            self._check_count(entry, count, len(episodes))
        elif self._has_moved_unrecorded(name, entry):
            self.excused["a full disk hid from an agent's old host that it was resumed"] += 1
        elif is_prolonged:
            self.excused["a full disk hid an agent's last run, so the end of the one before was reported"] += 1
        elif (
            entry.kind == "phone"
            and len(self.between(max(map(max, episodes)), entry.at) & self.online(entry.who)) > SOON_S
        ):
            self._fail(entry.at, f"a report of what was long over: {entry.text}")

    def _was_cleared_in_the_past(self, name, report):
        """Check whether an agent is gone, and its last conversation ran only at dates before those of the previous."""
        start, gone = self.last_start(name, report.at), self.when(name, *GONE)
        if start.source != "clear" or int(report.at) not in gone:
            return False
        ended_at = min(gone & self.between(start.at))
        changes = self.find("event", start.box, name="set_date")
        return any(change.at < start.at and ended_at < change.at - change.details[0] for change in changes)

    def _has_ended_unrecorded(self, name, report):
        """Check whether an agent is gone, and nothing could be written during its last run, which was a resume."""
        start, gone = self.last_start(name, report.at), self.when(name, *GONE)
        run = self.between(start.at, report.at) - gone
        return start.source == "resume" and int(report.at) in gone and run <= self._full(name)

    def _has_moved_unrecorded(self, name, report):
        start = self.last_start(name, report.at)
        is_from_old_host = report.kind == "phone" and start.source == "resume" and start.box != report.who
        return is_from_old_host and self.between(start.at, max(start.at, report.at - SOON_S)) <= self._full(name)

    def _check_forwarded(self, entry, counts):
        """Check a copy of an agent's notice, or a report of its unanswered question."""
        counts[entry.text] += entry.kind == "inbox"
        if counts[entry.text] > 1:
            self._fail(entry.at, f"a repeated notice: {entry.text}")
        if copy := re.search(r"Copy of a notice for (\S+), ([^:]*)", entry.text):
            self._check_claims(entry, copy[1], 0, copy[2])
            if not self.when(copy[1], *OBSTACLES) | self.between(0) - self.connected(*self.layout.boxes):
                self._fail(entry.at, f"a copy without a cause: {entry.text}")
            job = re.search(r'Job \d+ "(j\d+)"', entry.text)
            if entry.kind == "phone" and job and not has_word(entry.text[: copy.start()], job[1]):
                self._fail(entry.at, f"the phone did not name the job: {entry.text}")
        elif asked := re.search(r'by its deadline.*"(m\d+) ', entry.text):
            sent = self.find("sending", token=asked[1])[0]
            if min(entry.at, first(self._copies("saw", sent.who, f"r{sent.token[1:]}"))) < sent.at + sent.expect_s - 10:
                self._fail(entry.at, f"a false report: {entry.text}")
            if " knows " in entry.text and first(self.find("saw", sent.who, sent.token)) > entry.at:
                self._fail(entry.at, f"{sent.who} does not know: {entry.text}")


def _is_mail(entry):
    return re.search(r"(^|message: )[mr]\d+( \w+)?$", entry.text) is not None
