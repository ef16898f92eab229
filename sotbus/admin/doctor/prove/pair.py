"""Coordination of two test processes, on one box or two, that run doctor's file system tests in lockstep.

They communicate through numbered files in a temporary folder in ``inbox/``. This must work even on a mount that fails
the tests, so it relies on neither locks nor up-to-date caches:

- Each file is complete before it gets its name, and never changes afterwards.
- The reader modifies the folder before listing it. That forces an NFS client to ask the server, even if it caches
  listings (mount options nocto and actimeo).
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

from sotbus.admin.doctor import signals
from sotbus.admin.doctor.check import Check, NotChecked, NotProved, describe_error
from sotbus.admin.doctor.place import PROBE_FILES, Place
from sotbus.admin.doctor.prove.contender import FREE_S, Contender
from sotbus.folder.folder import Folder, make_folder, remove_quietly
from sotbus.machine.daemon_thread import start_daemon_thread
from sotbus.plugin.defaults import DefaultFolder, file_systems, shared_files

PEER_FILES = f"{PROBE_FILES}peer-"
"""The name prefix of the temporary folder of a ``doctor --peer`` run that is looking for another box."""

FIRST, SECOND = SIDES = (0, 1)

TRY_S = 0.1
"""How long one test process tries to take a lock while the other process holds it."""

POLL_S, SEARCH_S = 0.01, 0.1
"""Polling intervals, in seconds: for the other test process's next file, and for another box's ``doctor --peer``."""

MEET_S = 40.0
"""How long one test process waits for the other at each step. Python can take 30 s to start on a busy box."""

CLEAN_S = 15.0
"""Time limit for removing a probe's temporary files. A process that waits for the lock keeps its file for 10 s."""

LEFT_S = 86_400.0
"""Age above which probe files are assumed to be left by a killed run, and are removed."""


@dataclass(frozen=True)
class BoxDescription:
    """The description of itself that a box sends to the other box in ``doctor --peer``. Unknown values are ``""``.

    :param lock_manager: the mechanism by which the box locks files in ``inbox/``.
    :param client: the name by which the file server knows the box.
    :param faults: the box's failed checks that matter for sharing the folder. Each is a tuple of the check's name, its
        message, its remedy, and whether the failure was conclusive.
    :param on_trial: whether ``lock_manager`` is the one that ``[comm] shared_locks`` would give, but is not yet set.
    :param obstacle: why the mount's locks cannot work between machines, if its options say so.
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
    on_trial: bool = False
    obstacle: str = ""


class Pair:
    """This process's connection to the other process of a two-process test, such as that of the inbox lock.

    :param root: the temporary folder through which the two processes exchange messages. Pass None if this process is to
        create it.

    ``role`` says which of the two processes this is: ``FIRST`` or ``SECOND``. ``folder`` is a small test copy of the
    comm folder's layout, inside ``root``. The message exchange never lists it, so it cannot affect the tests there.

    ``labels`` holds the display names of the two processes. ``parties`` describes their boxes, if they run on different
    ones. ``remedy`` is the advice to print if locking fails between them. ``other`` is the other process, if this one
    started it.
    """

    def __init__(self, place: Place, root: str | None = None) -> None:
        self.place = place
        self.role = FIRST if root is None else SECOND
        self.root = root or ""
        self.labels: Sequence[str] = ("process 1", "process 2")
        self.parties: Sequence[BoxDescription] = ()
        self.remedy = (
            "this folder is unsafe for concurrent senders: move it to a local disk or to "
            f"{file_systems.for_sharing().shared_as} (comm.home, or SOT_COMM_HOME), or fix the mount's locking"
        )
        self.other: subprocess.Popen[bytes] | None = None
        self._own = self.root
        self._stop_reason = ""
        self._steps = 0

    @property
    def folder(self) -> Folder:
        return DefaultFolder(f"{self.root}/proof")

    def contender(self) -> Contender:
        """Return a new :class:`Contender`, with which this process competes for the test inbox's lock.

        *Errors*: :class:`NotChecked` if either process has no way to lock inboxes.
        """
        lockless = [label for label, party in zip(self.labels, self.parties, strict=False) if not party.lock_manager]
        if lockless or self.place.lock_manager is None:
            raise NotChecked(f"{lockless[0] if lockless else 'this box'} has no lock manager (see lock-manager)")
        return Contender(self.place.lock_manager, self.folder)

    def make(self, prefix: str) -> None:
        """Create the temporary folder, and remove old ones left by killed runs. *Errors*: :class:`NotChecked`, OSError.

        :param prefix: the start of the folder's name.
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
        """Wait for another ``doctor --peer`` run, and agree with it on a temporary folder to share.

        Each run has its own temporary folder. It keeps renaming that folder, so that others can tell it from one left
        by a killed run. When two runs see each other, they use the folder whose name sorts first. The other run claims
        that folder by renaming it, and deletes its own. Only one such rename can succeed, so no run gets two partners.

        *Errors*: :class:`NotProved` if no other run appears within ``wait_s`` seconds; OSError.
        """
        folder, own = os.path.split(self._own)
        before = set(os.listdir(folder))  # ignore existing names, which a killed run might have left
        deadline = time.monotonic() + wait_s
        for number in count():
            offer = f"{self._own}~{number}"
            if not _try_rename(self.root, offer):
                self.root = f"{self._own}+"
                return
            self.root = offer
            for name in sorted(set(os.listdir(folder)) - before):
                other, offered, _ = name.partition("~")
                if offered and name.startswith(PEER_FILES) and other < own and _try_rename(offer, self._own):
                    if _try_rename(f"{folder}/{name}", f"{folder}/{other}+"):
                        shutil.rmtree(self._own, ignore_errors=True)
                        self.root = self._own = f"{folder}/{other}+"
                        self.role = SECOND
                        return
                    _try_rename(self._own, offer)
            if time.monotonic() >= deadline and _try_rename(offer, self._own):
                raise NotProved(
                    f"no other box joined the test within {wait_s:g}s",
                    "run 'sotbus doctor --probe --peer' on the other box at the same time, on the same comm "
                    f"folder ({self.place.folder.root})",
                )
            time.sleep(SEARCH_S)

    def meet(self, **mine: Any) -> tuple[dict[str, Any], dict[str, Any]]:
        """Wait until the other test process also calls this method, and exchange keyword arguments with it.

        Return two dicts: the keyword arguments of the ``FIRST`` process, and those of the ``SECOND``.

        *Errors*: :class:`NotProved` if either process passed the keyword ``error``, or if the other process has
        stopped. Once it has stopped, later calls raise :class:`NotChecked` instead.
        """
        if self._stop_reason:
            raise NotChecked(f"not run, because {self._stop_reason}")
        try:
            theirs = self._exchange(mine)
        except OSError as error:
            gone = error.errno in (errno.ENOENT, errno.ESTALE)
            self._stop_reason = f"{self.labels[1 - self.role]} stopped the test" if gone else describe_error(error)
            raise _unfinished(self._stop_reason) from error
        both = (mine, theirs) if self.role == FIRST else (theirs, mine)
        for label, given in zip(self.labels, both, strict=True):
            if "error" in given:
                raise _unfinished(f"{label} reports: {given['error']}")
        return both

    def _exchange(self, mine: dict[str, Any]) -> dict[str, Any]:
        """Send this process's values for the next step to the other test process, and wait for its values.

        *Errors*: OSError.
        """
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
            Path(f"{path}look").touch()  # changing the folder invalidates an NFS client's cached listing
            os.unlink(f"{path}look")
        # The other side has reached this step, so it has read the previous step's file.
        remove_quietly(f"{path}{self._steps - 1}")
        theirs: dict[str, Any] = json.loads(shared_files.read(f"{self.root}/{wanted}"))
        return theirs

    def ask(
        self, mail: Contender, holder: int, hold: Callable[[], AbstractContextManager[object]], exclusive: bool
    ) -> tuple[bool, bool]:
        """Test whether one of the two processes can take the inbox lock while the other holds it.

        Both processes call this method. Return whether the lock could be taken while it was held, and whether it could
        be taken after its release.

        :param mail: the object with which this process requests the lock.
        :param holder: the process that holds the lock, ``FIRST`` or ``SECOND``.
        :param hold: returns the context manager with which that process holds the lock.
        :param exclusive: whether the other process requests an exclusive lock during the hold, or a shared one.

        *Errors*: see :meth:`meet`; OSError.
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
        """Run the test function ``proof`` together with the other test process, and return its result.

        An exception in either process aborts the test in both. *Errors*: :class:`NotProved`, NotChecked.
        """
        self.meet()
        try:
            return proof(self)
        except (NotProved, NotChecked):
            raise
        except Exception as error:  # a plugin's lock manager may raise anything
            self.meet(error=describe_error(error))
            raise

    def close(self) -> None:
        """Remove the probes' temporary folder. Any operation that still uses it, in either test process, then fails."""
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


def _try_rename(before: str, after: str) -> bool:
    """Rename a folder, and return False if it does not exist. *Errors*: any other OSError."""
    try:
        os.rename(before, after)
    except FileNotFoundError:
        return False
    return True
