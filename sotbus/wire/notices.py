"""The kinds of the notices that a node sends, and the states of their delivery (docs/protocol.md)."""

from enum import StrEnum


class NoticeKind(StrEnum):
    """The ``kind`` among a notice's fields."""

    JOB = "job"  # the end of a job
    JOB_LATE = "job_late"
    JOB_STUCK = "job_stuck"
    JOB_SUMMARY = "job_summary"
    UNANSWERED = "unanswered"
    KEPT_REPLY = "kept_reply"
    OVERDUE = "overdue"  # tells the person of an agent's unanswered question
    RETURNED = "returned"
    TURN_FAILED = "turn_failed"  # asks an agent to go on; it means nothing to another conversation, or to the person
    PAUSED = "paused"
    STALLED = "stalled"
    ANSWER = "answer"  # passes an answer to the person on to another of their boxes
    RECALL = "recall"  # tells that box that the answer has been read elsewhere


class NoticeState(StrEnum):
    """How far a notice has come."""

    PENDING = "pending"
    UNREAD = "unread"  # in a mailbox of this node
    READ = "read"
    SENT = "sent"  # filed by another node
    UNDELIVERED = "undelivered"
    GONE = "gone"  # undelivered, since its session takes no mail while it is closed; that may yet be reopened
