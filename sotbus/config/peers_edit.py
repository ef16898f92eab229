"""Changes the peers file: adds, changes or removes one peer, and leaves everything else in the file as it is."""

from __future__ import annotations

import json
import os

from sotbus.comm.folder import remove_quietly, sync_folder, write_whole
from sotbus.comm.lock.flock import FileLock, LockTimeoutError
from sotbus.comm.lock.lock_file import acquire
from sotbus.config.peers import KEYS, TABLE, Peer, header, read_bytes, validate
from sotbus.errors import ConfigError
from sotbus.files import sync_file

LOCK_WAIT_S = 5.0
"""How long a change of the file waits for another one, which takes milliseconds."""


def put(path: str, peer: Peer) -> Peer | None:
    """Add a peer, or replace the one with its name, which is returned. Comments are kept.

    *Durability*: file and folder are synced; a crash leaves the old file or the new one, whole.
    *Errors*: :class:`ConfigError`, also for a peer that could not be read again, and a file that is invalid already;
    the old file is unchanged then.
    """
    with _locked(path):
        text, peers = _read(path)
        old = next((one for one in peers if one.is_called(peer.name)), None)
        wanted = [peer if one is old else one for one in peers] + ([] if old else [peer])
        _put(path, _edited(text, old, _table(peer), wanted))
    return old


def remove(path: str, name: str) -> Peer | None:
    """Remove a peer and return it; None where it is not there. Otherwise as :func:`put`."""
    with _locked(path):
        text, peers = _read(path)
        old = next((one for one in peers if one.is_called(name)), None)
        if old is not None:
            _put(path, _edited(text, old, "", [one for one in peers if one is not old]))
    return old


def _read(path: str) -> tuple[str, tuple[Peer, ...]]:
    """The file's text and its peers. *Errors*: ConfigError, also for a file that is invalid already."""
    data = read_bytes(path)
    peers, problems = validate(path, data)
    if problems:
        raise ConfigError(str(problems[0]), hint="fix the file first; nothing was changed")
    return data.decode("utf-8-sig"), peers


def _table(peer: Peer) -> str:
    """A peer as the file has it: a key each that has a value. A value in JSON is one in TOML."""
    values = {name: getattr(peer, name) for name in KEYS}
    lines = [f"{name} = {json.dumps(value)}\n" for name, value in values.items() if value is not None]
    return f"\n{header(peer.name)}\n{''.join(lines)}"


def _edited(text: str, old: Peer | None, table: str, wanted: list[Peer]) -> str:
    """The text with one peer's table instead of the old one, or at the end.

    A file whose peers are not tables with a header each is rewritten, with its comments at the top.
    """
    from sotbus.config.toml_lines import comments_of, lines_of

    changed = text if not text or text.endswith("\n") else f"{text}\n"
    rows = [f"{row}\n" for row in changed.split("\n")[:-1]]  # TOML ends a line here alone, str.splitlines at U+0085 too
    if old is None:
        rows.append(table if rows else table.lstrip("\n"))
    else:
        lines = lines_of(changed)
        begin = lines.get((TABLE, old.name))
        mine = [line for at, line in lines.items() if at[:2] == (TABLE, old.name)]
        if begin is not None:
            rows[begin - 1 : max(mine)] = [table.lstrip("\n")]
            if not table and begin > 1 and not rows[begin - 2].strip():
                rows[begin - 2] = ""
    changed = "".join(rows)
    if not table:
        changed = changed.lstrip("\n")
    peers, problems = validate("", changed.encode("utf-8"))
    if not problems and sorted(peers, key=_by_name) == sorted(wanted, key=_by_name):
        return changed
    kept = "".join(f"{comment}\n" for comment in comments_of(text))
    return (kept + "".join(_table(peer) for peer in wanted)).lstrip("\n")


def _by_name(peer: Peer) -> str:
    return peer.name


def _put(path: str, text: str) -> None:
    """Replace the file by a rename. *Errors*: ConfigError."""
    problems = validate(path, text.encode("utf-8"))[1]
    if problems:
        raise ConfigError(f"{problems[0].text}; nothing was changed")
    where = os.path.realpath(path)
    temp = f"{where}.tmp.{os.getpid()}.{os.urandom(4).hex()}"  # other boxes have the same pids
    try:
        os.makedirs(os.path.dirname(where), 0o700, exist_ok=True)
        fd = os.open(temp, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        try:
            try:
                write_whole(fd, text.encode("utf-8"))
                sync_file(fd)
            finally:
                os.close(fd)
            os.rename(temp, where)
        except BaseException:
            remove_quietly(temp)
            raise
        sync_folder(os.path.dirname(where))
    except OSError as error:
        raise ConfigError(f"{path}: cannot be written: {error.strerror or error}; nothing was changed") from error


def _locked(path: str) -> FileLock:
    """The lock of whoever changes the file. *Errors*: ConfigError, also past LOCK_WAIT_S."""
    try:
        os.makedirs(os.path.dirname(os.path.abspath(path)), 0o700, exist_ok=True)
        return acquire(f"{path}.lock", exclusive=True, bound_s=LOCK_WAIT_S, polling=True)
    except LockTimeoutError:
        raise ConfigError(f"{path}: another process has been changing it for {LOCK_WAIT_S:g}s") from None
    except OSError as error:
        raise ConfigError(f"{path}.lock: cannot be locked: {error.strerror or error}") from error
