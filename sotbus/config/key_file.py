"""The file with this node's key pair, which authenticates the node on any transport. The secret is never shown.

Like ssh, sotbus rejects a key file that another user could have read or replaced (ssh(1), Files). ZeroMQ is imported
only to generate a new pair.
"""

from __future__ import annotations

import errno
import hashlib
import os
import stat
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Self

from sotbus.config.peers import KEY_CHARACTERS, is_public_key
from sotbus.errors import BadRequest
from sotbus.folder.folder import remove_quietly, sync_folder, write_synced
from sotbus.machine.files import read_to_end
from sotbus.machine.text import UndecodableTextError, decode_text

if TYPE_CHECKING:
    from collections.abc import Callable

MAX_FILE_BYTES = 4096
"""Maximum size of a key file. A real one has about 200 bytes."""

OTHERS = 0o077
OTHERS_WRITE = 0o022

NEW = "run 'sotbus keys new' to create one"


class KeyFileError(BadRequest):
    """A key file cannot be created or used. The message never quotes the file's content."""


@dataclass(eq=False, slots=True)
class KeyPair:
    """A Curve25519 key pair, each half 32 bytes as 40 characters of Z85 (ZeroMQ RFC 32).

    The secret never appears in a repr or an error.
    """

    public: str
    secret: str = field(repr=False)

    @classmethod
    def new(cls) -> Self:
        """Generate a new key pair. *Errors*: KeyFileError if libzmq was built without CURVE."""
        import zmq

        if not zmq.has("curve"):
            raise KeyFileError("libzmq was built without CURVE support, which keys and links require")
        public, secret = zmq.curve_keypair()
        return cls(public.decode("ascii"), secret.decode("ascii"))


def fingerprint(public: str) -> str:
    """Return a key's fingerprint for manual comparison: half the SHA-256 of its Z85 text, in groups of four digits."""
    digest = hashlib.sha256(public.encode("ascii")).hexdigest()[:32]
    return " ".join(digest[at : at + 4] for at in range(0, len(digest), 4))


def load_key_pair(path: str) -> KeyPair:
    """Read a key pair. It blocks: a node calls it in a thread.

    *Errors*: :class:`KeyFileError` if the file is missing, a symlink, not a regular file or invalid, or if another user
    owns it, can read it, or can write it or its folder.
    """
    _check_folder(path)
    try:
        fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC)
    except FileNotFoundError:
        raise KeyFileError(f"the key file {path} does not exist", hint=NEW) from None
    except OSError as error:
        if error.errno == errno.ELOOP:
            raise KeyFileError(
                f"the key file {path} is a symlink, so it is not used", hint="replace the symlink with the file itself"
            ) from None
        raise KeyFileError(f"the key file {path} cannot be opened: {error.strerror or error}") from None
    with open(fd, "rb"):
        _check_file(path, os.fstat(fd))
        try:
            data = read_to_end(fd, path, MAX_FILE_BYTES)
        except OSError as error:
            raise KeyFileError(f"the key file {path} cannot be read: {error.strerror or error}") from None
    return _parse(path, data)


def _check_folder(path: str) -> None:
    """Check that other users cannot replace the key file in its folder. A missing folder is reported on opening."""
    folder = os.path.dirname(os.path.abspath(path))
    try:
        found = os.stat(folder)
    except OSError:
        return
    if found.st_uid not in (os.geteuid(), 0) or found.st_mode & OTHERS_WRITE:
        raise KeyFileError(
            f"the folder {folder} of the key file is writable by other users, so the key is not used",
            hint=f"check that you own it, then run: chmod 700 {folder}",
        )


def _check_file(path: str, found: os.stat_result) -> None:
    if not stat.S_ISREG(found.st_mode):
        raise KeyFileError(f"the key file {path} is not a regular file")
    if found.st_uid != os.geteuid():
        raise KeyFileError(f"the key file {path} belongs to user {found.st_uid}, so it is not used")
    if found.st_mode & OTHERS:
        raise KeyFileError(
            f"the key file {path} has mode {stat.S_IMODE(found.st_mode):04o}, so others may have read it",
            hint=f"expected mode 0600; if nobody else has read it, run 'chmod 600 {path}', otherwise run 'sotbus keys "
            "new --replace'",
        )


def _parse(path: str, data: bytes) -> KeyPair:
    """Parse a key file. *Errors*: KeyFileError, which never quotes the content."""
    keys: dict[str, str] = {}
    try:
        lines = decode_text(data).splitlines()
    except UndecodableTextError as error:
        raise KeyFileError(f"the key file {path} is invalid: {error}") from None
    for line in lines:
        if not line.strip() or line.startswith("#"):
            continue
        name, _, value = (part.strip() for part in line.partition("="))
        key = value[1:-1]
        if name not in ("public", "secret") or name in keys or value != f'"{key}"' or not is_public_key(key):
            keys.clear()
            break
        keys[name] = key
    if len(keys) != 2:
        raise KeyFileError(
            f'the key file {path} is invalid: expected public = "..." and secret = "...", {KEY_CHARACTERS} '
            "characters each",
            hint="restore it from a backup, or run 'sotbus keys new --replace'",
        )
    return KeyPair(keys["public"], keys["secret"])


def create(path: str, make: Callable[[], KeyPair], *, replace: bool = False) -> str | None:
    """Write a key file with mode 0600, creating its folder with mode 0700 if needed.

    Return the path of the old file's backup, or None if there was no old file.

    :param make: generates the pair; it is called only if the file will be written.
    :param replace: back up and replace an existing file, instead of raising an error.

    *Durability*: the file and its folder are synced; a crash leaves the old file or the new one intact.
    *Errors*: :class:`KeyFileError`; nothing was changed.
    """
    folder = os.path.dirname(os.path.abspath(path))
    temp = f"{path}.tmp.{os.getpid()}.{os.urandom(4).hex()}"
    try:
        os.makedirs(folder, 0o700, exist_ok=True)
        _check_folder(path)
        if os.path.lexists(path) and not replace:
            raise FileExistsError
        write_synced(temp, _text(make()))
        try:
            aside = _move_into_place(temp, path, replace=replace)
        finally:
            remove_quietly(temp)
        sync_folder(folder)
    except FileExistsError:
        raise KeyFileError(
            f"the key file {path} already exists; nothing was changed",
            hint="run 'sotbus keys show' to print its public key, or use --replace to create a new key and back up "
            "the old one",
        ) from None
    except OSError as error:
        raise KeyFileError(f"the key file {path} cannot be written: {error.strerror or error}") from None
    return aside


def _move_into_place(temp: str, path: str, *, replace: bool) -> str | None:
    """Move ``temp`` to ``path``, and return the path of the old file's backup, if any.

    *Errors*: FileExistsError if ``path`` exists and ``replace`` is false; OSError.
    """
    if not replace or not os.path.lexists(path):
        os.link(temp, path)
        return None
    stamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    aside = f"{path}.{stamp}.{os.urandom(2).hex()}.old"
    os.link(path, aside, follow_symlinks=False)
    os.rename(temp, path)
    return aside


def _text(pair: KeyPair) -> bytes:
    return (
        "# The key pair of this node (CURVE, in Z85). Keep it private: anyone with the secret key can act as "
        f'this node.\npublic = "{pair.public}"\nsecret = "{pair.secret}"\n'
    ).encode("ascii")
