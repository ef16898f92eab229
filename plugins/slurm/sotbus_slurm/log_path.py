"""The paths of a job's output and error files (sbatch(1), "filename pattern")."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import NamedTuple

from sotbus_slurm.records import SlurmRecord

NO_TASK = 2**32 - 2
"""The value of ``%a`` in a job that is not an array."""

MAX_PADDING = 10

LAST_DIGIT_SINCE = (24, 11)
"""The first release that expands ``%b``."""

DOUBLE_BACKSLASH = "\\\\"

LAST_WITH_PLAIN_BACKSLASH = (24, 11)
"""The last release that is known to write one backslash for two. 26.05 names such a file differently."""

_SYMBOL = re.compile(r"%([0-9]*)(.)")
_ESCAPE = re.compile(r"\\(\\?)")


class LogFiles(NamedTuple):
    """A job's output file, and its error file if that is another. A path is ``""`` if it is unknown."""

    output: str = ""
    errors: str = ""

    def with_prefix(self, prefix: str) -> LogFiles:
        """Put a text, such as the name of the files' host, before each path that is known."""
        output = prefix + self.output if self.output else ""
        errors = prefix + self.errors if self.errors else ""
        return LogFiles(output=output, errors=errors)


def expand_log_files(record: SlurmRecord, task: int | None, release: tuple[int, int] | None) -> LogFiles:
    """Return the files that a record's patterns name.

    A symbol whose value is not known stays in the path.

    :param task: the task of an array. Without it, the results are the patterns for all tasks.
    :param release: Slurm's release, if :func:`depends_on_release`.
    """
    if record.output is None:
        return LogFiles()
    output = _expand(record.output, record, task, release)
    errors = _expand(record.errors, record, task, release) if record.errors else output
    if errors == output:
        return LogFiles(output=output)
    return LogFiles(output=output, errors=errors)


def depends_on_release(record: SlurmRecord) -> bool:
    """Check whether a record's patterns have ``%b`` or a double backslash, which releases expand differently."""
    patterns = f"{record.output} {record.errors}"
    return DOUBLE_BACKSLASH in patterns or any(symbol == "b" for _, symbol in _SYMBOL.findall(patterns))


def needs_task_record(patterns: LogFiles) -> bool:
    """Check whether an array's patterns have a symbol that a task's index does not give: its job ID or its node."""
    return any(symbol in "jJN" for _, symbol in _SYMBOL.findall(f"{patterns.output} {patterns.errors}"))


def has_task_symbol(path: str) -> bool:
    """Check whether a path is the pattern for the tasks of an array."""
    return any(symbol in "abjJN" for _, symbol in _SYMBOL.findall(path))


def expand_for_task(pattern: str, task: int) -> str:
    """Fill in the symbols that a task's index gives."""
    return _fill(pattern, {"a": task, "b": task % 10})


def _expand(pattern: str, record: SlurmRecord, task: int | None, release: tuple[int, int] | None) -> str:
    # For a job without --output, squeue prints nothing or this name, even if the job is an array.
    if pattern in ("", f"{record.folder}/slurm-{record.raw_id}.out"):
        pattern = "slurm-%A_%a.out" if record.tasks else "slurm-%j.out"
    if DOUBLE_BACKSLASH in pattern and (release is None or release > LAST_WITH_PLAIN_BACKSLASH):
        return ""
    if "\\" in pattern:
        return os.path.join(record.folder, _ESCAPE.sub(r"\1", pattern))
    values: dict[str, int | str] = {"%": "%", "x": record.name, "u": record.user, "n": 0, "t": 0, "s": "batch"}
    values["A"] = record.job if record.tasks else record.raw_id
    if not record.tasks or task is not None:
        values["a"] = index = NO_TASK if task is None else task
        if release and release >= LAST_DIGIT_SINCE:
            values["b"] = index % 10
        if len(record.tasks) <= 1:
            values["j"] = values["J"] = record.raw_id  # the batch step has no number for %J to add
        if record.nodes and record.batch_host:
            values["N"] = record.batch_host
    return os.path.join(record.folder, _fill(pattern, values))


def _fill(pattern: str, values: Mapping[str, int | str]) -> str:
    def expand(symbol: re.Match[str]) -> str:
        value = values.get(symbol[2], symbol[0])
        return value if isinstance(value, str) else str(value).zfill(min(int(symbol[1] or 0), MAX_PADDING))

    return _SYMBOL.sub(expand, pattern)
