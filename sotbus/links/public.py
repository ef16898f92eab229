"""The list of everything that leaves this node for another user's (docs/trust.md, A peer).

:meth:`Links.ask` passes each request to such a node through :func:`filter_request`, and :class:`NodeInbound` each
response through :func:`filter_result` or :func:`filter_error`. That covers what a hub passes on for its spokes, which
answer it in full. So handlers need not know who asks, and a field or operation is private until it is listed here.

A field ``public_X`` says that ``X`` is private, and holds the value that other users get in its place.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sotbus.errors import Busy, ConfigError, Refused, SotbusError
from sotbus.wire import subcodes
from sotbus.wire.activity import Activity
from sotbus.wire.listing import Filter
from sotbus.wire.receipts import ReceiptState
from sotbus.wire.resolve.errors import LIST_HINT, NotFound, Unavailable
from sotbus.wire.response import refusal_payload
from sotbus.wire.results import Listed

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

WITHHELD = "its owner can see why"
"""The words that take the place of a private reason."""

SHARED = (Activity.ENDED, Activity.CLEARED, Activity.BLOCKED, Activity.SUSPENDED, Activity.PAUSED)
"""The obstacles that are states too, and so are public."""

FACTS_FOR_SENDER = (
    ReceiptState.ACKED,
    ReceiptState.EXPIRED,
    ReceiptState.MUTED,
    ReceiptState.WILL_NOT_RUN,
    ReceiptState.MAY_HAVE_BEGUN,
    ReceiptState.TURN_ENDED,
)
"""The entries of a receipt whose ``by`` is written for the sender. The others name files and sessions."""


class PublicFields:
    """The public fields of a JSON object.

    :param plain: the names of those that leave as they are, separated by spaces.
    :param adjust: returns the object with public values in place of those that are private only at times.
    :param nested: the public fields of each field that holds an object, or a list of objects.
    """

    def __init__(
        self,
        plain: str = "",
        adjust: Callable[[Mapping[str, Any]], Mapping[str, Any]] | None = None,
        **nested: PublicFields,
    ) -> None:
        self._plain = frozenset(plain.split())
        self._adjust = adjust
        self._nested = nested

    def select(self, whole: Mapping[str, Any]) -> dict[str, Any]:
        """Return the public part of an object."""
        if self._adjust is not None:
            whole = self._adjust(whole)
        part: dict[str, Any] = {}
        for name, value in whole.items():
            if name in self._plain:
                part[name] = whole.get(f"public_{name}", value)
            elif name in self._nested and isinstance(value, list):
                part[name] = list(map(self._nested[name].select, value))
            elif name in self._nested and value is not None:
                part[name] = self._nested[name].select(value)
        return part


def _hide_address_by_label(row: Mapping[str, Any]) -> Mapping[str, Any]:
    return {**row, "to": ""} if "public_label" in row else row


def _hide_wake_error(note: Mapping[str, Any]) -> Mapping[str, Any]:
    return {**note, "unwakeable": WITHHELD} if note.get("unwakeable") else note


def _hide_obstacle(state: Mapping[str, Any]) -> Mapping[str, Any]:
    if state.get("obstacle") in SHARED:
        return state
    return {name: value for name, value in state.items() if name not in ("obstacle", "obstacle_s")}


def _hide_places(receipt: Mapping[str, Any]) -> Mapping[str, Any]:
    node = receipt["address"].rpartition("@")[2]
    facts = []
    for fact in receipt["facts"]:
        if fact["state"] == ReceiptState.UNKNOWN:
            facts.append({**fact, "by": f"{node} did not tell; {WITHHELD}"})
        elif fact["state"] in FACTS_FOR_SENDER:
            facts.append(fact)
        else:
            facts.append({**fact, "by": f"on {node}"})
    return {**receipt, "facts": facts}


MESSAGE = PublicFields(
    "id thread re exp until quiet error ask from_service held_s many topic same_user other_user",
    origin=PublicFields("kind id node label handle proof attested"),
    # Of a job whose owner has named the recipient with --to.
    notice=PublicFields(
        "kind job own name source state outcome exit_status signal duration_s tracked_s log detail reason "
        "summary_follows succeeded failed cancelled unknown"
    ),
)

REQUESTS = {
    "hello": PublicFields("role"),
    "send": PublicFields("to text got once live_only describe first asker all_boxes", sotbus=MESSAGE),
    "comm.file": PublicFields("from to text broadcast forwarded offer others", sotbus=MESSAGE),
    "file_for_guest": PublicFields("name to text via", sotbus=MESSAGE),
    "ack": PublicFields("got note asker", sotbus=MESSAGE),
    "message": PublicFields("recipient withdraw", sotbus=MESSAGE),
    "recipients": PublicFields("skip to status name states node named down topic"),
    "all_recipients": PublicFields("hub node status name skip down topic"),
    # A box whose entry lacks same_user may still be this user's, and its answer says what to correct.
    "spokes": PublicFields(),
    "box": PublicFields("work"),
    "spoke_boxes": PublicFields("work wait_s"),
}
"""The requests that are sent to another user's node."""

ROW = PublicFields(
    "kind address live to label parked since busy instance harness state topics host handle", _hide_address_by_label
)

LISTING = PublicFields("more omitted topic", recipients=ROW, nodes=PublicFields("node status detail roams"))

RESULTS = {
    "hello": PublicFields("role node caller version allow time all_boxes clock"),
    "send": PublicFields(
        "outcome id waits",
        to=PublicFields("kind address live"),
        recipient=PublicFields("name state paused unwakeable wakes awaits", _hide_wake_error),
    ),
    "comm.file": PublicFields("no_reply"),
    "ack": PublicFields("ids"),
    "message": PublicFields(
        "id state address",
        _hide_places,
        facts=PublicFields("state at by reason"),
        recipient=PublicFields(
            "id handle state obstacle obstacle_s successor asking offered request expires", _hide_obstacle
        ),
    ),
    "recipients": LISTING,
    "all_recipients": LISTING,
    "spokes": PublicFields(spokes=PublicFields()),
}
"""The results that another user's node gets. That of any other operation is empty."""

ERROR = PublicFields("error code subcode raised_by outcome_unknown hint retry_after_s candidates")

VERDICTS = frozenset(
    {
        *("ambiguous", "gone", "no_live_session", "not_found", "not_here", "not_live", "unavailable", "unknown_node"),
        *("conflict", "mailbox_full", "rate_limited", "too_large"),
        *("bad_handle", "bad_request", "no_forward", "not_recipient", "op_denied", "peer_rejected", "unknown_op"),
    }
)
"""The codes of errors whose text is about the request or its recipient. Others may name files, mounts or logins."""

HINTS_FOR_SENDER = frozenset({"ambiguous", "op_denied", "rate_limited", "too_large"})
"""The codes of errors whose hint is for the sender. Other hints are for the box's owner."""

OUTAGES = {
    subcodes.EXPIRED: "request expired: the node was suspended or overloaded",
    subcodes.STOPPING: "the node is stopping",
    subcodes.INBOX_AWAY: "the box with the inbox is unreachable",
}
"""The public words for some errors that are no verdicts, by subcode."""


def filter_request(node: str, op: str, payload: Mapping[str, Any]) -> dict[str, Any]:
    """Return the public part of a request to ``node``. *Errors*: Refused if it is only for this user's nodes."""
    if op not in REQUESTS:
        raise Refused(f"this node does not count {node} as a node of the same user", "op_denied")
    return REQUESTS[op].select(payload)


def filter_result(op: str, result: Mapping[str, Any]) -> dict[str, Any]:
    """Return the public part of an operation's result."""
    return RESULTS[op].select(result) if op in RESULTS else {}


def filter_error(error: SotbusError) -> dict[str, Any]:
    """Return the public part of an error, as a response's payload. What decides whether mail is held remains."""
    payload = ERROR.select(refusal_payload(error))
    if error.code not in HINTS_FOR_SENDER:
        payload.pop("hint", None)
    if error.code == NotFound.code:
        payload["hint"] = LIST_HINT
    if not _is_verdict(error):
        node = f"{error.raised_by}: " if error.raised_by else ""
        outcome = "the outcome is unknown" if error.outcome_unknown else "nothing was sent"
        payload["error"] = f"{node}{_describe_failure(error)}; {outcome}"
    return payload


def _is_verdict(error: SotbusError) -> bool:
    if error.code == Unavailable.code:  # also the code of a link that is down, whose reason is private
        return isinstance(error, Unavailable) or bool(error.raised_by)
    return error.code in VERDICTS and not isinstance(error, ConfigError)


def _describe_failure(error: SotbusError) -> str:
    if error.subcode in OUTAGES:
        return OUTAGES[error.subcode]
    if error.code == Busy.code:
        return "the node is busy"
    if error.code == Unavailable.code:
        return "the recipient's box is unreachable"
    return f"the request failed, and {WITHHELD}"


def filter_rows(rows: list[Listed]) -> list[Listed]:
    """Return the public part of each row, for another user's search by name. A match would reveal the rest."""
    return [Listed(**ROW.select(row)) for row in rows]


def widen_filter(wanted: Filter) -> Filter:
    """Return the filter with which to fetch the rows for such a search."""
    return Filter(topic=wanted.topic) if wanted.name else wanted
