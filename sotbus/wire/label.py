"""Cleaning of senders' labels, so that a label cannot imitate a verified address (docs/addressing.md).

A sender is shown as ``label · id@node``. The sender chooses the label, and the node verifies (attests) the rest. No
label contains ``@`` or ``·``, so the text after the last ``·`` is always the verified part.
"""

from __future__ import annotations

from sotbus.errors import BadSender
from sotbus.machine.text import SEPARATOR, is_control, quoted

MAX_LABEL = 64
"""Maximum length of a sender's label, in characters. The address shown after the label is never truncated."""

SHORT_ID = 8
"""Number of characters of a session's ID that stand for it if its name is unknown or not unique."""

REMOVED = frozenset("\"'`<>")
IMITATING = frozenset("@·")

ANONYMOUS = "anon"

SCRIPT = "script"
"""The label of an anonymous script that chooses none."""

SPAWN = "sotbus-spawn"
"""The label of a task from an anonymous ``sotbus spawn``. The replies to it go to the person."""

HUMAN = "human"
"""The name of the person, which no script may take."""


def clean(raw: object) -> str | None:
    """Reduce a sender's self-chosen label to short, printable ASCII. Return None if no usable label remains.

    Labels are shown, listed and matched in this form.

    A label with ``@`` or ``·`` is rejected entirely. That is checked first, since replacing non-ASCII characters would
    hide the ``·``.
    """
    if not isinstance(raw, str) or not IMITATING.isdisjoint(raw):
        return None
    text = raw
    is_plain = raw.isascii() and raw.isprintable() and REMOVED.isdisjoint(raw)
    if not is_plain:
        kept = (character for character in raw if character not in REMOVED and not is_control(character))
        text = "".join(character if character.isascii() else "_" for character in kept)
    return " ".join(text.split())[:MAX_LABEL].rstrip() or None


def clean_from(raw: str) -> str:
    """Return the name that an anonymous sender gives, cleaned as a label by :func:`clean`.

    *Errors*: :class:`BadSender` if the name is unusable or contains ``:`` or ``/``. The sender can choose another name.
    """
    label = clean(raw)
    if label is None or ":" in raw or "/" in raw:
        raise BadSender(f"invalid sender name: {quoted(raw)}", hint="use letters, digits and spaces")
    return label


def clean_script_name(raw: str) -> str:
    """Return the name that a script sends under, cleaned by :func:`clean_from`.

    *Errors*: :class:`BadSender`, also for ``human`` and the reserved names, in any case and with any marks around them.
    """
    label = clean_from(raw)
    if is_reserved(label):
        raise BadSender(f"the sender name {quoted(raw)} is reserved; nothing was sent", hint="choose another name")
    return label


def is_reserved(label: str) -> bool:
    """Check whether a label reads as the name of the person, or as a reserved one, apart from its case and marks."""
    from sotbus.wire.address import RESERVED  # slow to import, and a plain poll does not need it

    marks = "".join(character for character in label if not character.isalnum())
    return label.strip(marks).lower() in (HUMAN, *RESERVED)


def qualify(label: str, handle: str, instance: str) -> str:
    """Tell a label apart from another's name, as in ``human (api-vm)``. Without a handle, the ID's beginning serves."""
    suffix = f" ({handle if handle not in ('', label) else instance[:SHORT_ID]})"
    return label[: max(1, MAX_LABEL - len(suffix))] + suffix


def shown(label: str | None, attested: str) -> str:
    """Format a sender for display as ``label · address``, or as just the address if there is no label.

    :param label: the name that the sender chose, as returned by :func:`clean`.
    :param attested: the sender's address as verified by the node: ``id@node``, ``name@node`` or ``anon@node``. It is
        never truncated.
    """
    return f"{label}{SEPARATOR}{attested}" if label else attested
