"""Two processes, of one box or two, that make the same proofs and wait for each other at each step.

They exchange numbered files in a folder of their own in ``inbox/``. Each file is whole before it has its name, is never
changed, and is found by listing the folder after a change to it: an NFS client then asks the server, also where it
lists from its cache (nocto, actimeo). So the exchange depends on nothing that is to be proved.
"""

from __future__ import annotations

import errno
import json
import os
import shutil
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any

from sotbus.comm.folder import Folder, make_folder, read_file, remove_quietly
from sotbus.doctor import signals
from sotbus.doctor.check import Check, NotChecked, NotProved, reason_of
from sotbus.doctor.place import PROBE_FILES, Place
from sotbus.doctor.prove.contender import FREE_S, Contender
from sotbus.machine import file_systems
from sotbus.runtime.daemon_thread import start_daemon_thread

PEER_FILES = f"{PROBE_FILES}peer-"
"""How the folders of runs that look for another box begin."""

FIRST, SECOND = SIDES = (0, 1)

TRY_S = 0.1
"""How long a side that must not get the lock asks for it."""

POLL_S, SEARCH_S = 0.01, 0.1
"""Pauses between two searches for the other side's file, and for another run."""

MEET_S = 40.0
"""How long one side waits for the other at a step: a cold Python that starts on a busy box takes up to 30 s."""

CLEAN_S = 15.0
"""How long the removal of the files may take: a process that waits for the lock keeps its file for 10 s."""

LEFT_S = 86_400.0
"""Files of the probe that are older were left by a killed run."""


@dataclass(frozen=True)
class Party:
    """One box, as it describes itself to the other. A text that is not known is empty.

    ``lock_manager`` is the identity of its lock manager for ``inbox/``, ``client`` its name at the file
    server, ``faults`` what its own checks found that bears on sharing the folder: name, text, remedy, whether it is
    proved.
    """

    version: str
    host: str
    machine: str
    boot: str
    lock_manager: str
    fstype: str
    source: str
    point: str
    client: str
    faults: list[tuple[str, str, str, bool]]


class Pair:
    """One side of the two, ``FIRST`` or ``SECOND``, as its ``role`` says.

    :param root: the folder that the other side has made for both; None where this side makes it.

    The proofs are made in ``folder``, a small comm folder below ``root``, whose names the exchange never lists.
    ``labels`` are what the two are called, ``parties`` describe them where they are two boxes, ``remedy`` is for a lock
    that does not work between them, and ``other`` is the other side's process where this side has started it.
    """

    def __init__(self, place: Place, root: str | None = None) -> None:
        self.place = place
        self.role = FIRST if root is None else SECOND
        self.root = root or ""
        self.labels: Sequence[str] = ("process 1", "process 2")
        self.parties: Sequence[Party] = ()
        self.remedy = (
            "this folder is unsafe for concurrent senders: move it to a local disk or to "
            f"{file_systems.for_sharing().shared_as} (comm.home, or SOT_COMM_HOME), or fix the mount's locking"
        )
        self.other: subprocess.Popen[bytes] | None = None
        self._own = self.root
        self._over = ""
        self._steps = 0

    @property
    def folder(self) -> Folder:
        return Folder(f"{self.root}/proof")

    def contender(self) -> Contender:
        """This side's, with no counts yet. *Errors*: :class:`NotChecked`, on both sides, where one has no lock."""
        lockless = [label for label, party in zip(self.labels, self.parties, strict=False) if not party.lock_manager]
        if lockless or self.place.lock_manager is None:
            raise NotChecked(f"{lockless[0] if lockless else 'this box'} has no lock manager (see lock-manager)")
        return Contender(self.place.lock_manager, self.folder)

    def make(self, prefix: str) -> None:
        """Make the folder, and remove what killed runs left long ago. *Errors*: :class:`NotChecked`, OSError.

        :param prefix: how its name begins.
        """
        inboxes = self.place.folder.inboxes
        self.root = self._own = f"{inboxes}/{prefix}{os.urandom(8).hex()}"
        for path in (self.root, self.folder.root, self.folder.inboxes):
            make_folder(path)
        oldest = os.stat(self.root).st_mtime - LEFT_S  # by the file system's own clock
        for name in os.listdir(inboxes):
            with suppress(FileNotFoundError):
                if name.startswith(PROBE_FILES) and os.lstat(f"{inboxes}/{name}").st_mtime < oldest:
                    shutil.rmtree(f"{inboxes}/{name}", ignore_errors=True)

    def find(self, wait_s: float) -> None:
        """Share the folder of a run that looks for another one, too, as this one does.

        Each run renames its folder again and again, which shows that it lives. Of two runs the one with the higher name
        first withdraws its own folder, then gives the other's its last name. One rename of a name succeeds, so nobody
        is in two pairs.

        *Errors*: :class:`NotProved` where nobody came within ``wait_s`` seconds; OSError.
        """
        folder, own = os.path.split(self._own)
        before = set(os.listdir(folder))  # of these, some may be a killed run's
        deadline = time.monotonic() + wait_s
        for number in count():
            offer = f"{self._own}~{number}"
            if not _renamed(self.root, offer):
                self.root = f"{self._own}+"
                return
            self.root = offer
            for name in sorted(set(os.listdir(folder)) - before):
                other, offered, _ = name.partition("~")
                if offered and name.startswith(PEER_FILES) and other < own and _renamed(offer, self._own):
                    if _renamed(f"{folder}/{name}", f"{folder}/{other}+"):
                        shutil.rmtree(self._own, ignore_errors=True)
                        self.root = self._own = f"{folder}/{other}+"
                        self.role = SECOND
                        return
                    _renamed(self._own, offer)
            if time.monotonic() >= deadline and _renamed(offer, self._own):
                raise NotProved(
                    f"no other box joined the test within {wait_s:g}s",
                    "run 'sotbus doctor --probe --peer' on the other box at the same time, on the same comm "
                    f"folder ({self.place.folder.root})",
                )
            time.sleep(SEARCH_S)

    def meet(self, **mine: Any) -> tuple[dict[str, Any], dict[str, Any]]:
        """Wait until the other side has come to the same line; answers what both gave there, the first side's first.

        *Errors*: :class:`NotProved` on both sides where one gave an ``error``, and where the other run has ended;
        :class:`NotChecked` ever after.
        """
        if self._over:
            raise NotChecked(f"not run, because {self._over}")
        try:
            theirs = self._exchanged(mine)
        except OSError as error:
            gone = error.errno in (errno.ENOENT, errno.ESTALE)
            self._over = f"{self.labels[1 - self.role]} stopped the test" if gone else reason_of(error)
            raise _unfinished(self._over) from error
        both = (mine, theirs) if self.role == FIRST else (theirs, mine)
        for label, given in zip(self.labels, both, strict=True):
            if "error" in given:
                raise _unfinished(f"{label} reports: {given['error']}")
        return both

    def _exchanged(self, mine: dict[str, Any]) -> dict[str, Any]:
        """*Errors*: OSError."""
        self._steps += 1
        path, wanted = f"{self.root}/{self.role}-", f"{1 - self.role}-{self._steps}"
        Path(f"{path}new").write_text(json.dumps(mine))
        os.rename(f"{path}new", f"{path}{self._steps}")
        deadline = time.monotonic() + MEET_S
        while wanted not in os.listdir(self.root):
            if self.other is not None and self.other.poll() is not None:
                raise FileNotFoundError(errno.ENOENT, "the process exited")
            if time.monotonic() >= deadline:
                raise OSError(f"{self.labels[1 - self.role]} did not reach the same step within {MEET_S:g}s")
            time.sleep(POLL_S)
            Path(f"{path}look").touch()
            os.unlink(f"{path}look")
        remove_quietly(f"{path}{self._steps - 1}")  # the other is here, so it has read that
        theirs: dict[str, Any] = json.loads(read_file(f"{self.root}/{wanted}"))
        return theirs

    def ask(
        self, mail: Contender, holder: int, hold: Callable[[], AbstractContextManager[object]], exclusive: bool
    ) -> tuple[bool, bool]:
        """Whether the other side gets the lock while the ``holder`` is in ``hold``, and whether it does afterwards.

        *Errors*: as :meth:`meet`; OSError.
        """
        beside = after = False
        if self.role == holder:
            with hold():
                self.meet()
                self.meet()
            self.meet()
        else:
            self.meet()
            beside = mail.gets(exclusive, TRY_S)
            self.meet()
            self.meet()
            after = mail.gets(True, FREE_S)
        asker = self.meet(beside=beside, after=after)[1 - holder]
        return asker["beside"], asker["after"]

    def prove(self, proof: Callable[[Pair], Check]) -> Check:
        """Make a proof; where it fails on one side, both give it up. *Errors*: :class:`NotProved`, NotChecked."""
        self.meet()
        try:
            return proof(self)
        except (NotProved, NotChecked):
            raise
        except Exception as error:  # a lock manager is a plugin's
            self.meet(error=reason_of(error))
            raise

    def close(self) -> None:
        """Remove the folder. What a thread of this run, or the other run, still does in it fails then."""
        if self._own:
            with signals.held():
                start_daemon_thread(self._remove, "sotbus-doctor-clean").join(CLEAN_S)

    def _remove(self) -> None:
        folder, own = os.path.split(self._own)
        until = time.monotonic() + CLEAN_S
        with suppress(OSError):
            while time.monotonic() < until:
                left = [name for name in os.listdir(folder) if name.startswith(own)]
                if not left:
                    return
                for name in left:
                    shutil.rmtree(f"{folder}/{name}", ignore_errors=True)
                time.sleep(POLL_S)


def _unfinished(reason: str) -> NotProved:
    return NotProved(
        f"the test did not finish: {reason}", "check that files in inbox/ can be created and locked, then try again"
    )


def _renamed(before: str, after: str) -> bool:
    """Whether there was a folder of that name to rename. *Errors*: any other OSError."""
    try:
        os.rename(before, after)
    except FileNotFoundError:
        return False
    return True
