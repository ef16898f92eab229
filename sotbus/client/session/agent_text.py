"""Text from an agent's conversation that only the person may see, such as the last words of its turn.

It is not in the session's record, which containers and every box of the comm folder can read. Each kind of text has a
private file in the state folder, which no container mounts. The record holds only the text's time. The file repeats
that time, so an older text never passes for the current one.
"""

from __future__ import annotations

import os
from enum import StrEnum
from typing import TYPE_CHECKING

from sotbus.client.session.record import Records
from sotbus.client.session.self_file import row_leaf
from sotbus.client.state_folder import find_state_folder
from sotbus.folder.folder import create_file, make_folders, remove_quietly

if TYPE_CHECKING:
    from sotbus.client.session.record import Record
    from sotbus.client.state_folder import Located

MAX_TEXT_BYTES = 2000
"""Length in UTF-8 at which a text is cut, between two characters."""


class TextKind(StrEnum):
    """The kind of a text, which is the ending of its file's name."""

    LAST_WORDS = "words"  # the last message of a turn
    REQUEST = "request"  # what a dialog asks for


def _folder(client: Located) -> str:
    return f"{find_state_folder(client)[0]}/agent-text/{client.box.declared_host}"


def _path(client: Located, record: Record, kind: TextKind) -> str:
    return f"{_folder(client)}/{row_leaf(record.instance)}.{kind}"


def store_text(client: Located, record: Record, kind: TextKind, text: str, at: float) -> None:
    """Replace a session's text of one kind. Best effort: the host does not see a container's text.

    :param at: the time that the caller keeps in the record, and passes to :func:`load_text`.

    *Durability*: a power loss may lose the text.
    """
    path = _path(client, record, kind)
    kept = text.encode(errors="replace")[:MAX_TEXT_BYTES].decode(errors="ignore")
    remove_quietly(path)  # ext4 would write a renamed file to the disk; no reader knows the new time before we return
    _, has_node = find_state_folder(client)
    if not (kept and has_node):  # only a node reads the file
        return
    try:
        make_folders(os.path.dirname(path))
        with open(create_file(path), "wb") as file:
            file.write(f"{at!r}\n{kept}".encode())
    except OSError:
        return


def load_text(client: Located, record: Record, kind: TextKind, at: float) -> str:
    """Return the text that was stored with this time, or ``""``. It is untrusted, and may hold control characters."""
    if not at:
        return ""
    try:
        stored_at, _, text = (
            client.folder.files.read(_path(client, record, kind)).decode(errors="replace").partition("\n")
        )
    except OSError:
        return ""
    return text if stored_at == repr(at) else ""


def read_last_words(client: Located, record: Record) -> str:
    """Return the last message of a session's latest turn, or ``""`` if that turn has none or has not ended."""
    return load_text(client, record, TextKind.LAST_WORDS, record.turn.words_at)


def read_request(client: Located, record: Record) -> str:
    """Return what a session's last dialog asks for, or ``""``. It is outdated unless the session is blocked."""
    return load_text(client, record, TextKind.REQUEST, record.turn.dialog_at)


def list_unused(client: Located) -> list[str]:
    """Return the paths of the files whose session has no lasting record."""
    records, folder = Records(client.folder, client.box), _folder(client)
    try:
        recorded = {row_leaf(name).partition(".")[0] for name in os.listdir(records.by_id)}
        return [f"{folder}/{name}" for name in os.listdir(folder) if name.partition(".")[0] not in recorded]
    except OSError:
        return []
