"""The choice of the output and error files that a job's status names. No I/O."""

from __future__ import annotations

from dataclasses import replace

from sotbus.api import BadRequest, JobStatus
from sotbus_slurm.history import JobHistory
from sotbus_slurm.ids import SlurmId, format_tasks
from sotbus_slurm.log_path import LogFiles, expand_for_task, expand_log_files, has_task_symbol, needs_task_record
from sotbus_slurm.records import SlurmRecord
from sotbus_slurm.tracking import SlurmJob


def choose_log_files(job: SlurmJob, release: tuple[int, int] | None, prefix: str) -> LogFiles:
    """Return a job's output and error files.

    For an array these are patterns, or the files of its first failed task if a reader could not work those out.

    :param release: Slurm's release, if it is known.
    :param prefix: the text before each path, which names its host.
    """
    if job.has_never_started:
        return LogFiles()

    has_paths = bool(job.records) and job.script_record.output is not None
    if has_paths:
        files = expand_log_files(job.script_record, job.id.task, release).with_prefix(prefix)
    else:  # accounting does not record them
        files = _read_last_files(job)

    if job.history.failed_tasks and needs_task_record(files):
        return _expand_for_first_failed_task(job, files, release)
    return files


def find_task_log(job: JobStatus, task: str) -> str:
    """Return the output file of a job, or of one task of an array; ``""`` while it is not known.

    *Errors*: BadRequest.
    """
    if not job.log:
        return ""
    history = JobHistory.load(job)
    is_array = bool(history.tasks) and SlurmId.parse(job.id).task is None
    if not is_array:
        if task:
            raise BadRequest(f"{job.id} is not an array", hint="omit --task")
        return "" if has_task_symbol(job.log) else job.log  # its node is not known until it starts
    if not has_task_symbol(job.log):
        if task:
            raise BadRequest(f"only one log of the array {job.id} is known: {job.log}", hint="omit --task")
        return job.log
    if not task.isdecimal() or int(task) not in history.tasks:
        hint = f"choose one of {format_tasks(history.tasks)[:200]} with --task"
        raise BadRequest(f"{job.id} is an array, with a log for each task ({job.detail})", hint=hint)
    path = expand_for_task(job.log, int(task))
    if has_task_symbol(path):
        raise BadRequest(f"the name of that task's log has its job ID or its node, which are not known: {path}")
    return path


def _read_last_files(job: SlurmJob) -> LogFiles:
    """Return the output and error files that a job's last status named."""
    return LogFiles(output=job.last_status.log, errors=job.history.error_file)


def _expand_for_first_failed_task(job: SlurmJob, patterns: LogFiles, release: tuple[int, int] | None) -> LogFiles:
    """Fill an array's patterns with the job ID and the node of its first failed task.

    If Slurm has purged that task or it never started, return the files that the last status named, or the patterns.
    """
    task = min(job.history.failed_tasks)
    record = _find_started_task(job, task)
    if record is not None:
        # The patterns already begin with the host and the folder.
        with_patterns = replace(record, folder="", output=patterns.output, errors=patterns.errors)
        return expand_log_files(with_patterns, task, release)

    last_files = _read_last_files(job)
    if last_files.output:
        return last_files
    return patterns


def _find_started_task(job: SlurmJob, task: int) -> SlurmRecord | None:
    """Return the record of an array's task, or None if Slurm has none or the task never started."""
    for record in (*job.queue_records, *job.accounting_records):
        if record.tasks == {task} and record.nodes:
            return record
    return None
