"""The path of a job's output file (sbatch(1), "filename pattern")."""

from __future__ import annotations

import os
import re

from sotbus_slurm.records import SlurmRecord

NO_TASK = 2**32 - 2
"""The value of ``%a`` in a job that is not an array."""

MAX_PADDING = 10

_SYMBOL = re.compile(r"%([0-9]{0,3})(.)")


def log_path(record: SlurmRecord, task: int | None = None) -> str:
    """Return the path, or ``""`` if it is unknown. A symbol whose value is not known stays in it.

    :param task: the task of an array. Without it, the result is the pattern for all tasks.
    """
    if record.output is None:
        return ""
    pattern = record.output
    # For a job without --output, squeue prints nothing or this name, even if the job is an array.
    if pattern in ("", f"{record.folder}/slurm-{record.raw_id}.out"):
        pattern = "slurm-%A_%a.out" if record.tasks else "slurm-%j.out"
    if "\\" in pattern:
        return os.path.join(record.folder, pattern.replace("\\", ""))
    values: dict[str, int | str] = {"%": "%", "x": record.name, "u": record.user, "n": 0, "t": 0, "s": "batch"}
    values["A"] = record.job if record.tasks else record.raw_id
    if not record.tasks or task is not None:
        values["a"] = NO_TASK if task is None else task
        if len(record.tasks) <= 1:
            values["j"] = record.raw_id
        if record.nodes and not {",", "["}.intersection(record.nodes):
            values["N"] = record.nodes

    def expand(symbol: re.Match[str]) -> str:
        value = values.get(symbol[2], symbol[0])
        return value if isinstance(value, str) else str(value).zfill(min(int(symbol[1] or 0), MAX_PADDING))

    return os.path.join(record.folder, _SYMBOL.sub(expand, pattern))
