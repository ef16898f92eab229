"""The player of a story: it builds the boxes, asks the questions, causes the faults, and collects what is left."""

import json
import math
import re
import signal
import subprocess
import sys
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, suppress

from questions.checker import INSTANT_S, LEARNING_S, UNSENT, WILL_NOT_RUN, WITHDRAWAL_S
from questions.journal import Journal, abridge
from questions.story import COMMANDS, JAM_END_AT, LAYOUTS, PATIENT_S, PROGRAMS, Attempt, Fault, list_dialling
from questions.targets import Disk, Link, Node, Program
from support import fork_server
from support.federation import Federation
from support.world import ENTRY, until

ADDRESS = "stage@rig"

LIMIT_S = PATIENT_S + 60
"""Seconds after which an ask counts as stuck."""

LAST_WAIT_S = 60
"""The wait for a retry's reply, or a final receipt, after all faults are over, in seconds."""

FINAL_STATES = ("replied", WILL_NOT_RUN, *UNSENT)

EX_TRY_AGAIN = 75


def play(story, folder):
    """Play a story, and return the journal's entries. The logs and a copy of each box stay in ``folder``."""
    with ExitStack() as stack:
        player = Player(story, folder, stack)
        player.start()
        player.play()
        player.collect()
        return player.journal.read()


class Player:
    def __init__(self, story, folder, stack):
        self.journal = Journal(folder / "journal")
        self.journal.path.touch()
        self._story = story
        self._folder = folder
        self._stack = stack
        self._targets = {}
        self._striking = defaultdict(threading.Lock)
        self._sites = [self._add_box(box) for box in LAYOUTS[story.layout]]

    def _add_box(self, box):
        disk = self._folder / "disks" / box
        disk.mkdir(parents=True)
        if any(fault.target == f"disk@{box}" for fault in self._story.all_faults):
            self._targets[f"disk@{box}"] = Disk(disk)
        self._federation = Federation(disk, self._stack)
        site = self._federation.site(f"ann.{box}")
        site.more_environ["TEST_MACHINE_ID"] = box.encode().hex().zfill(32)
        if ahead_s := self._story.clocks.get(box):
            site.more_environ |= {"TEST_CLOCK_AHEAD_S": str(ahead_s), "TEST_COLD": "1"}
        self._stack.callback(self._keep_files, site)
        return site

    def _keep_files(self, site):
        subprocess.run(["cp", "-R", site.base, self._folder / site.host], check=False)
        (self._folder / f"node@{site.host}.log").write_text("".join(node.text() for node in site.nodes))

    def start(self):
        self._link()
        nodes = [Node(f"node@{site.host}", site, self.journal) for site in self._sites]
        for site in self._sites:
            site.configure()
        self._start(nodes)
        for site in self._sites:
            site.until_links(up=True)
        words = ("serve", self._story.api, str(self._story.workers))
        service = Program("service", self._sites[-1], self.journal, *words)
        askers = {"anonymous"} | {question.asker for question in self._story.all_questions}
        programs = [Program(who, self._sites[0], self.journal, who) for who in PROGRAMS if who in askers]
        self._start([service, *programs])
        joined = self._sites[0].sotbus("shell", "join", "--name", "shell")
        assert joined.returncode == 0, joined.stderr
        until(self._is_service_up)

    def _start(self, processes):
        for process in processes:
            self._targets[process.who] = process
            self._stack.callback(process.close)
            process.start()
        for process in processes:
            process.until_ready()

    def _link(self):
        """Link the boxes, each link through a relay of its own."""
        dialling = list_dialling(LAYOUTS[self._story.layout])
        for site in (site for site in self._sites if site.host in dialling):
            dialled = self._sites[1]
            link = Link(dialled.address)
            self._stack.callback(link.close)
            self._targets[f"link@{site.host}"] = link
            dialled.relay_address = link.address
            if len(dialling) == 1:
                self._federation.link(site, dialled, same_user=True)
            else:
                self._federation.star(dialled, site)
        if len(dialling) > 1:  # each call of star has added the same lines
            self._sites[1].more_config = self._sites[0].more_config

    def _is_service_up(self):
        listing = self._sites[-1].command("recipients", "--json").stdout
        return '"up"' in listing

    def play(self):
        self.journal.note("start", "player")
        for jam in self._story.jams:
            blockers = [(self._ask_all, question) for question in jam.blockers]
            self._run_together([*blockers, (self._play_jam, jam)])
        faults = [(self._strike, fault) for fault in self._story.faults]
        questions = [(self._ask_all, question) for question in self._story.questions]
        self._run_together(faults + questions)

    def _play_jam(self, jam):
        until(lambda: all(self.journal.find("began", question=question.name) for question in jam.blockers), LAST_WAIT_S)
        questions = [(self._ask_all, question) for question in jam.questions]
        faults = [(self._strike, fault) for fault in jam.faults]
        self._run_together([*questions, *faults, (self._release, jam)])

    def _release(self, jam):
        """Let a jam's long requests finish. The wait is for a time, which is all that the service has to learn."""
        time.sleep(JAM_END_AT + INSTANT_S)
        if not jam.is_released_early:
            until(lambda: not any(striking.locked() for striking in self._striking.values()), PATIENT_S)
            time.sleep(LEARNING_S + 2 * INSTANT_S)
        if jam.is_service_killed:
            self._strike(Fault(0, "kill", "service", 0))
        for question in jam.blockers:
            self.journal.note("released", "player", question=question.name)

    def collect(self):
        """Once all is well again, retry each question that has a key, and fetch the other questions' receipts."""
        for site in self._sites:
            site.until_links(up=True)
        self.journal.note("calm", "player")
        self._run_together([(self._conclude, question) for question in self._story.all_questions], at_once=8)
        self._note_reports()

    def _note_reports(self):
        """Record the questions that the inbox of the service's owner calls interrupted."""
        inbox = self._sites[-1].command("human", "--json", "log", "-n", "1000")
        assert inbox.returncode == 0, inbox.stderr
        for question in self._story.all_questions:
            if re.search(rf"\b{re.escape(question.name)} {question.work_s} ", inbox.stdout):
                self.journal.note("reported", "player", question=question.name)

    def _run_together(self, steps, at_once=None):
        with ThreadPoolExecutor(at_once or len(steps)) as pool:
            running = [pool.submit(self._run_step, *step) for step in steps]
            while wait(running, timeout=0.1).not_done:
                for target in self._targets.values():
                    target.tend()
        for step in running:
            step.result()

    def _run_step(self, step, subject):
        try:
            step(subject)
        except (AssertionError, subprocess.TimeoutExpired) as error:
            self.journal.note("stuck", "player", what=f"{subject}: {error}")

    def _strike(self, fault):
        time.sleep(fault.at)
        with self._striking[fault.target]:
            self.journal.note("fault", fault.target, name=fault.name)
            with getattr(self._targets[fault.target], fault.name)():
                self.journal.note("struck", fault.target)
                time.sleep(fault.length_s)
                self.journal.note("repairing", fault.target)
            self.journal.note("healed", fault.target, name=fault.name)

    def _ask_all(self, question):
        for number, attempt in enumerate(question.attempts):
            time.sleep(attempt.after_s)
            self._ask(question, f"{question.name}-{number}", attempt)

    def _conclude(self, question):
        if question.has_key:
            self._ask(question, f"{question.name}-last", Attempt(0, LAST_WAIT_S))
            return
        for ended in self.journal.find("ended", question=question.name):
            if ended.outcome == "reply":
                continue
            if question.asker == "shell":
                self._check_by_command(question, ended.attempt)
            else:
                self._check(question, ended.attempt, FINAL_STATES, LAST_WAIT_S, is_final=True)

    def _ask(self, question, attempt_id, attempt):
        key = f"key-{question.name}" if question.has_key else None
        if question.asker in COMMANDS:
            self._ask_by_command(question, attempt_id, attempt, key)
            return
        order = {"address": ADDRESS, "text": question.text, "key": key}
        order |= {"wait_s": attempt.wait_s, "cancel_after_s": attempt.cancel_after_s}
        ended = self._order(question.asker, question, attempt_id, "ask", "ended", **order)
        if ended is None and self.journal.find("asking", attempt=attempt_id):
            self.journal.note("ended", question.asker, question=question.name, attempt=attempt_id, outcome="killed")
        elif ended and ended.outcome == "cancelled" and not question.has_key:  # a retry must race the withdrawal
            self._check(question, attempt_id, ("may have begun", *FINAL_STATES), WITHDRAWAL_S)
        elif ended and ended.outcome in ("timeout", "cancelled"):
            self._check(question, attempt_id)

    def _check(self, question, attempt_id, states=(), wait_s=0, *, is_final=False):
        who = "named" if question.asker == "named" else "anonymous"  # all anonymous askers have one name
        self._order(who, question, attempt_id, "check", "receipt", states=states, wait_s=wait_s, is_final=is_final)

    def _check_by_command(self, question, attempt_id):
        """Record the final receipt of a question of the shell."""
        wait = ("--wait", "replied", "--within", f"{LAST_WAIT_S}s")
        self._sites[0].sotbus("shell", "message", *wait, attempt_id, timeout_s=LIMIT_S)
        printed = json.loads(self._sites[0].sotbus("shell", "message", "--json", attempt_id).stdout)
        state = printed.get("state") or printed["error"]
        self.journal.note("receipt", "shell", question=question.name, attempt=attempt_id, state=state, is_final=True)

    def _order(self, who, question, attempt_id, action, answer_kind, **fields):
        """Give an asker an order. Return the entry with which it answers, or None if it ends first."""
        asker = self._targets[who]
        asker.until_ready()
        process = asker.process
        earlier = len(self.journal.find(answer_kind, attempt=attempt_id))

        def find_answers():
            return self.journal.find(answer_kind, attempt=attempt_id)[earlier:]

        order = {"action": action, "question": question.name, "attempt": attempt_id, **fields}
        with suppress(BrokenPipeError):
            process.stdin.write(f"{json.dumps(order)}\n".encode())
            process.stdin.flush()
        until(lambda: process.poll() is not None or find_answers(), LIMIT_S)
        return next(iter(find_answers()), None)

    def _ask_by_command(self, question, attempt_id, attempt, key):
        site = self._sites[0]
        options = ["--json", "--key", key] if key else ["--json", "--id", attempt_id]
        if attempt.wait_s < math.inf:
            options += ["--wait", f"{attempt.wait_s:g}s"]
        if question.asker == "shell":
            environ = site.environ({"SOT_COMM_SELF_FILE": str(site.home / "self" / "pin-shell.txt")})
        else:
            environ = site.environ()
            options += ["--from", "script"]
        names = {"question": question.name, "attempt": attempt_id}
        self.journal.note("asking", question.asker, **names, wait_s=attempt.wait_s, key=key)
        command = [sys.executable, str(ENTRY), "ask", *options, ADDRESS, question.text]
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with fork_server.Popen(command, env=environ, cwd=site.project("shell"), text=True, **streams) as process:
            is_interrupted = False
            try:
                out, errors = process.communicate(timeout=attempt.cancel_after_s or LIMIT_S)
            except subprocess.TimeoutExpired:
                if attempt.cancel_after_s is None:
                    raise
                is_interrupted = True
                process.send_signal(signal.SIGKILL if attempt.is_killed else signal.SIGINT)
                out, errors = process.communicate(timeout=LIMIT_S)
            finally:
                process.kill()
        end = _parse_end(process.returncode, out, errors, is_interrupted)
        if not is_interrupted:  # the signal may come after the reply was printed
            end["status"] = process.returncode
        self.journal.note("ended", question.asker, **names, **end)
        if end["outcome"] == "timeout":
            self.journal.note("receipt", question.asker, **names, state=json.loads(out)["state"], is_final=False)


def _parse_end(status, out, errors, is_interrupted):
    """Return the journal's fields for the end of ``sotbus ask --json``."""
    if status == -signal.SIGKILL:
        return {"outcome": "killed"}
    printed = json.loads(out or "{}")
    if "msg" in printed:
        is_error = bool(printed["sotbus"].get("error"))
        return {"outcome": "reply", "text": abridge(printed["msg"]), "error": is_error}
    if printed.get("error") == "timeout" and status == EX_TRY_AGAIN:
        return {"outcome": "timeout"}
    if is_interrupted and "error" not in printed:
        return {"outcome": "cancelled"}
    is_certain = not printed.get("outcome_unknown")
    return {"outcome": "failed", "is_certain": is_certain, "code": printed.get("error"), "why": out + errors}
