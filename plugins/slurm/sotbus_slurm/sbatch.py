"""The command line and the messages of ``sbatch``. No I/O."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress

from sotbus.api import BadRequest
from sotbus_slurm.ids import CLUSTER_NAME, SlurmId

NO_SUBMISSION = ("--test-only", "--help", "--usage", "--version", "-h", "-V")

_FLAG = re.compile(
    r"-[HkOQsvW]+|-[^-].+|--.*=.*|--(parsable|hold|wait|quiet|verbose|exclusive|(no-)?requeue|oversubscribe)", re.DOTALL
)
"""The common options after which no value follows."""

_SENTENCE = re.compile(rf"Submitted batch job ([0-9]+)(?: on cluster ({CLUSTER_NAME}))?$")

_PARSABLE = re.compile(rf"([0-9]+)(?:;({CLUSTER_NAME}))?")

_NO_ANSWER = re.compile(
    r"Socket timed out|Zero Bytes were transmitted|(send|receive|shutdown) failure|Unexpected message received"
    r"|Insane message length|Connection reset by peer|Broken pipe",
    re.IGNORECASE,
)
"""The errors that can come after the controller has received the request. "connect failure" comes before."""


def is_submission(argv: Sequence[str]) -> bool:
    return bool(argv) and os.path.basename(argv[0]) == "sbatch" and set(options(argv)).isdisjoint(NO_SUBMISSION)


def options(argv: Sequence[str]) -> Iterator[str]:
    """Yield the options up to the script. Those after it are the script's."""
    expects_value = False
    for word in argv[1:]:
        if word == "--" or not (word.startswith("-") or expects_value or word == ":"):
            return
        if word.startswith("-"):
            yield word
        expects_value = word.startswith("-") and not _FLAG.fullmatch(word)


def submitted_id(line: str, *, may_be_parsable: bool = True) -> str | None:
    """Return the ID in a line of output, or None. The sentence may follow a profile's text that lacks a line break."""
    line = line.strip()
    if found := _SENTENCE.search(line) or (may_be_parsable and _PARSABLE.fullmatch(line)):
        with suppress(BadRequest):
            return str(SlurmId.parse("/".join(filter(None, found.groups()))))
    return None


def may_have_submitted(status: int, errors: str) -> bool:
    """Return whether a job may exist although no ID was printed. A shell reports a signal as a status above 128."""
    return status <= 0 or 128 < status < 255 or bool(_NO_ANSWER.search(errors))
