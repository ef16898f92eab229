"""Editing of the peers file: adding, changing or removing one peer while preserving the rest of the file."""

from __future__ import annotations

import os
from typing import Any

from sotbus.config import documents
from sotbus.config.peers import KEYS, TABLE, Peer, read_bytes, validate
from sotbus.errors import ConfigError
from sotbus.folder.folder import SharedFiles
from sotbus.folder.lock.flock import FileLock, LockTimeoutError
from sotbus.folder.lock.managers import acquire
from sotbus.machine.text import decode_text, encode_like

LOCK_WAIT_S = 5.0
"""How long an edit waits for the file's lock, in seconds. Another edit holds it for milliseconds."""


def put(files: SharedFiles, path: str, peer: Peer) -> Peer | None:
    """Add a peer, or replace the one with the same name and return the old one. Comments are preserved.

    *Durability*: the file and its folder are synced; a crash leaves the old file or the new one intact.
    *Errors*: :class:`ConfigError`, also if the file is already invalid or the new peer would make it so. The file is
    then unchanged.
    """
    return _replace(files, path, peer.name, peer)


def remove(files: SharedFiles, path: str, name: str) -> Peer | None:
    """Remove a peer and return it, or None if it is not listed. See :func:`put` for durability and errors."""
    return _replace(files, path, name, None)


def _replace(files: SharedFiles, path: str, name: str, new: Peer | None) -> Peer | None:
    with _locked(files, path):
        data = read_bytes(path)
        peers, problems = validate(path, data)
        if problems:
            raise ConfigError(str(problems[0]), hint="fix the file first; nothing was changed")
        old = next((peer for peer in peers if peer.is_called(name)), None)
        if _content(old) == _content(new):
            return old
        try:
            text = _edited(decode_text(data), old, new)
        except ValueError as error:
            raise ConfigError(f"{path}: {error}; nothing was changed") from error
        if problems := validate(path, text.encode("utf-8", "replace"))[1]:
            raise ConfigError(f"{problems[0].text}; nothing was changed")
        try:
            documents.write_bytes(path, encode_like(data, text))
        except OSError as error:
            raise ConfigError(f"{path}: cannot be written: {error.strerror or error}; nothing was changed") from error
    return old


def _content(peer: Peer | None) -> tuple[str, dict[str, Any]] | None:
    return (peer.name, peer_table(peer)) if peer else None


def _edited(text: str, old: Peer | None, new: Peer | None) -> str:
    def change(document: Any) -> None:
        if old is not None:
            del document[TABLE][old.name]
        if new is not None:
            documents.put(document, (TABLE, new.name), peer_table(new))

    return documents.edit_toml(text, change)[0]


def peer_table(peer: Peer) -> dict[str, Any]:
    """Return a peer's TOML table. Optional keys at their default are omitted."""
    given = {key: getattr(peer, key) for key in KEYS}
    return {
        key: list(value) if isinstance(value, tuple) else value
        for key, value in given.items()
        if key == "role" or (key == "view" and peer.states_view) or value != getattr(Peer, key, None)
    }


def _locked(files: SharedFiles, path: str) -> FileLock:
    """Acquire the lock for editing the peers file. *Errors*: ConfigError, also after waiting ``LOCK_WAIT_S``."""
    try:
        os.makedirs(os.path.dirname(os.path.abspath(path)), 0o700, exist_ok=True)
        return acquire(files, f"{path}.lock", exclusive=True, bound_s=LOCK_WAIT_S, polling=True)
    except LockTimeoutError:
        raise ConfigError(f"{path}: locked by another process for more than {LOCK_WAIT_S:g}s") from None
    except OSError as error:
        raise ConfigError(f"{path}.lock: cannot be locked: {error.strerror or error}") from error
