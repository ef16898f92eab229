"""The questions that an agent has read and not answered (docs/adr/0028-questions.md).

They are declared apart from the other operations, because a hook asks for them (docs/adr/0002-cold-start.md).
"""

from sotbus.wire.fields import Request, Result

TURN_ENDED = "turn_ended"
"""The error code of a wait for an agent that has finished without replying."""


class OpenQuestion(Result):
    """A question that a session has read and not answered, and whose asker still waits.

    ``sender`` is the asker's name, which is untrusted text. ``asked_at`` is a time stamp. ``child`` is the ID of the
    subagent that has read it, if one has.
    """

    id: str
    sender: str
    asked_at: str
    from_person: bool = False
    child: str = ""


class OpenQuestionList(Result):
    """``settled`` has the IDs in the session's record that are answered, or whose waits have been ended."""

    questions: list[OpenQuestion]
    settled: list[str]


class OpenQuestionsRequest(Request[OpenQuestionList], op="sotbus.questions"):
    """A request for the open questions of the caller's session, in the order of their reading."""
