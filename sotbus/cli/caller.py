"""Commands as the person must type them, who sits at another box if ``sotbus on`` runs this process."""

from __future__ import annotations

import os

called_as = ""
"""The name that ``sotbus on`` was given for this box, if it runs this command."""

has_named_box = False
"""Whether ``sotbus on`` runs this command, even from this same box. Then the command covers no other box."""

has_terminal = False
"""Whether that ``sotbus on`` prints to a terminal. Unless its other streams are one too, ssh gives this box a pipe."""


def sees_output() -> bool:
    """Check whether standard output ends at a terminal, on this box or on the caller's."""
    return has_terminal or os.isatty(1)


def for_caller(remedy: str) -> str:
    """Adapt a command, or those that a hint quotes, to the box at which the person sits."""
    return for_box(called_as, remedy)


def for_box(box: str, remedy: str) -> str:
    """Adapt a command, or those that a hint quotes, so that it runs on another box; ``""`` is this one."""
    if not box:
        return remedy
    import re

    from sotbus.wire.boxes import command_on

    return re.sub(r"(^|(?<='))sotbus (?!on )", command_on(box, ""), remedy)
