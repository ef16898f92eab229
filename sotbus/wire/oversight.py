"""The requests with which the person's commands list their boxes, and ask one of them (docs/protocol.md)."""

from typing import Any

from sotbus.wire.fields import Request, Result


class OwnBox(Result):
    """One of the user's boxes. ``node`` is its full name, and ``box`` the name that people see and ``on`` takes.

    An entry with a ``problem`` stands for the spokes that the hub ``node`` does not name, and cannot be asked.
    """

    node: str
    box: str
    is_here: bool = False
    roams: bool = False
    problem: str = ""


class OwnBoxList(Result):
    boxes: list[OwnBox]


class OwnBoxesRequest(Request[OwnBoxList], op="sotbus.own_boxes"):
    """A request for the user's boxes, this one first; or for the one that ``selector`` names."""

    selector: str = ""


class OverseeRequest(Request[Result], op="oversee"):
    """A request that another of the user's boxes, ``node``, perform an operation for the person.

    A command sends it to its own node, and that to its peer ``node`` or else to its hub, which passes it on.
    The result is the operation's.
    """

    node: str
    operation: str
    arguments: dict[str, Any]

    def may_cross(self) -> bool:
        return True
