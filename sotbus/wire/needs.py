"""The kinds and causes of what needs the person (docs/protocol.md)."""

from enum import StrEnum


class NeedKind(StrEnum):
    """The kind of a :class:`~sotbus.wire.results.Need`."""

    STALL = "stall"
    JOB = "job"
    MAIL = "mail"
    UNCHECKED = "unchecked"  # a box or a cluster that could not be asked


class JobCause(StrEnum):
    """The reason why a job needs the person."""

    STUCK = "stuck"  # it cannot start
    FAILED = "failed"  # its agent has yet to read of its failure
    UNTOLD = "untold"  # no agent will read of its failure


class StallCause(StrEnum):
    """The cause of a stall, unless that is a session's obstacle."""

    BACKLOG = "backlog"  # of the report about the stalls that are older than the stall watch
    CANNOT_WRITE = "cannot-write"
    CLUSTER_LOGIN = "cluster-login"
    LINK_DOWN = "link-down"
    LINK_LOGIN = "link-login"
    MOVED = "moved"  # the session runs on another node now
    SCHEDULER_DOWN = "scheduler-down"
    STATE_LOST = "state-lost"
    TASK_FAILS = "task-fails"  # a node's background tasks keep failing
