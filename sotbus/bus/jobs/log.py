"""Reading and following a job's log, always in the caller's own process and never in the node.

Each reader yields the log in parts of bounded size. While it waits it yields empty parts, so that its caller can give
up.
"""

from __future__ import annotations

import os
import select
import subprocess
import time
from contextlib import contextmanager, suppress
from typing import IO, TYPE_CHECKING

from sotbus.bus.jobs.source import JobKind
from sotbus.client.connection import NoResponse
from sotbus.client.session.autostart import make_node_client
from sotbus.errors import Busy, NeedsNode, SotbusError
from sotbus.machine import ssh_command
from sotbus.machine.files import error_reason, open_regular

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator, Sequence

    from sotbus.client.session.client import Client
    from sotbus.wire.operations import JobLogRequest

PART_BYTES = 1 << 16

LOOK_S = 0.5
"""Seconds between two looks at a log that is followed, and at its job."""

CLUSTER_LOOK_S = 2.0
"""The same for a log on a cluster, where each look starts processes on a login node."""

BEGIN = "sotbus-log-begins"
"""The line that separates a cluster's log from whatever the user's profile prints there."""

MISSING, UNREADABLE = 66, 77
"""The exit statuses of ``_COPY`` (EX_NOINPUT and EX_NOPERM in sysexits.h)."""

_COPY = (
    'exec 2>/dev/null; file=$1; at=0; copy() { [ -f "$file" ] || return 0; '
    f'size=$(wc -c <"$file") || exit {UNREADABLE}; [ $size -ge $at ] || at=0; '
    '[ $size -eq $at ] || tail -c +$((at + 1)) <"$file" | head -c $((size - at)); at=$((size)); }; '
    f'echo {BEGIN}; copy; while read -r line; do copy; done; copy; [ -f "$file" ] || exit {MISSING}'
)
"""A script that prints a file, and then what was added to it for each line of its input, and at the input's end."""


class JobLog:
    """The log of one job of this box. ``found`` is the node's latest answer. *Errors*: SotbusError.

    :param follows: whether to go on reading until the job has ended.
    """

    def __init__(self, client: Client, request: JobLogRequest, *, follows: bool) -> None:
        self.found = make_node_client(client).call(request)
        self._node = make_node_client(client, starts=False)  # a node that the user stops must stay stopped
        self._notify = client.notify
        self._request = request
        self._follows = follows
        self._is_node_down = False

    def read(self) -> Generator[bytes]:
        """Yield the log from its start. If a requeued job truncates it, begin again."""
        while not self.found.path:
            if not self._wait():
                raise self._explain_absence()
            yield b""
        if self.found.cluster:
            yield from self._read_on_cluster()
        else:
            yield from self._read_here()

    def _read_here(self) -> Iterator[bytes]:
        offset = 0
        was_found = False
        while True:
            with self._open() as file:
                if file is not None:
                    was_found = True
                    size = os.fstat(file).st_size
                    if size < offset:
                        offset = 0
                    while data := os.pread(file, min(PART_BYTES, size - offset), offset):
                        offset += len(data)
                        yield data
            if not self._wait():
                break
            yield b""
        if not was_found:
            raise self._explain_absence()

    @contextmanager
    def _open(self) -> Iterator[int | None]:
        """Open the log, or yield None if it is missing. On NFS, only a new open is sure to show its last lines."""
        try:
            file = open_regular(self.found.path, follow=not self._request.is_agent)
        except FileNotFoundError:
            file = None
        except OSError as error:
            raise SotbusError(f"cannot read {self.found.job.log}: {error_reason(error)}") from error
        try:
            yield file
        finally:
            if file is not None:
                os.close(file)

    def _read_on_cluster(self) -> Iterator[bytes]:
        """Read the log with one login, since each may ask for a second factor."""
        cluster = self.found.cluster
        try:
            line = ssh_command.build(cluster, ["exec", "sh", "-c", _COPY, "sh", self.found.path])
        except ValueError as error:
            raise SotbusError(f"cannot read {self.found.job.log}: {error}") from None
        with run_ssh(line, subprocess.PIPE) as ssh:
            assert ssh.stdin is not None
            assert ssh.stdout is not None
            _skip_profile(ssh.stdout)
            if not self._follows:
                ssh.stdin.close()
            for data in read_pipe(ssh.stdout, CLUSTER_LOOK_S):
                yield data
                if not data and not ssh.stdin.closed:
                    self._ask_for_more(ssh.stdin)
        if ssh.returncode == MISSING:
            raise self._explain_absence()
        if ssh.returncode == UNREADABLE:
            raise SotbusError(f"cannot read {self.found.job.log}: permission denied")
        if ssh.returncode:
            raise SotbusError(f"ssh to {cluster} failed with status {ssh.returncode}", hint=f"try 'ssh {cluster}'")

    def _ask_for_more(self, script_input: IO[bytes]) -> None:
        self._ask_node()
        if self.found.job.outcome:
            script_input.close()
        else:
            with suppress(BrokenPipeError):  # the exit status of ssh says why
                script_input.write(b"\n")

    def _wait(self) -> bool:
        """Wait for the next look, and return whether one is needed. The last one follows the job's end."""
        if not self._follows or self.found.job.outcome:
            return False
        time.sleep(LOOK_S)
        self._ask_node()
        return True

    def _ask_node(self) -> None:
        """Update ``found``. A job outlives a restart of the node, and so does this."""
        try:
            self.found = self._node.call(self._request)
        except (NeedsNode, NoResponse, Busy):
            if not self._is_node_down:
                self._notify("note: the node does not answer; following the log until it reports the job's end")
            self._is_node_down = True

    def _explain_absence(self) -> SotbusError:
        job = self.found.job
        if not job.outcome and job.source != JobKind.RUN:
            return SotbusError("the job has no log yet", hint="add --follow to wait for it")
        if not self.found.path:
            return SotbusError("the path of the job's log is not known", hint=job.detail)
        if job.source == JobKind.RUN:
            return SotbusError(f"{job.log} does not exist", hint="'sotbus prune --ended' removes old logs")
        path = self.found.path
        where = self.found.cluster or "this box"
        return SotbusError(f"{path} does not exist on {where}", hint="it may be on a compute node's own disk")


def _skip_profile(output: IO[bytes]) -> None:
    while line := output.readline(PART_BYTES):
        if line.endswith(f"{BEGIN}\n".encode()):
            return


@contextmanager
def run_ssh(line: Sequence[str], stdin: int = subprocess.DEVNULL) -> Iterator[subprocess.Popen[bytes]]:
    """Run ssh with a pipe as its output. Afterwards wait for it, or end it if the block raises."""
    try:
        ssh = subprocess.Popen(line, bufsize=0, stdin=stdin, stdout=subprocess.PIPE)
    except OSError as error:
        raise SotbusError(f"cannot run ssh: {error.strerror}", hint="install an OpenSSH client") from error
    with ssh:
        try:
            yield ssh
        except BaseException:
            ssh.terminate()
            raise


def read_pipe(pipe: IO[bytes], idle_s: float = LOOK_S) -> Generator[bytes]:
    """Yield a pipe's data until its end, and an empty part whenever it was silent for ``idle_s`` seconds."""
    while True:
        if not select.select([pipe], [], [], idle_s)[0]:
            yield b""
        elif data := os.read(pipe.fileno(), PART_BYTES):
            yield data
        else:
            return
