"""The mailboxes of a node's state folder: ``mail/instance``, ``mail/service``, ``mail/turn``.

They use the same formats, locks and code as a comm folder's inboxes. Only the paths differ: all files of a mailbox are
in one folder.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Protocol

from sotbus.errors import FolderError
from sotbus.folder.folder import Folder, SharedFiles, make_folders, replace_file
from sotbus.folder.lock.managers import FileLockManager
from sotbus.machine.box import DefaultPlugins
from sotbus.machine.files import error_reason
from sotbus.wire.kinds import RecipientKind

if TYPE_CHECKING:
    from sotbus.folder.protocols import LockManager
    from sotbus.folder.settings import Settings
    from sotbus.machine.box import Box


class Located(Protocol):
    """The part of a client that determines its state folder."""

    folder: Folder
    box: Box
    environ: Mapping[str, str]
    settings: Settings


FOLDERS = {RecipientKind.INSTANCE: "instance", RecipientKind.SERVICE: "service", RecipientKind.SUBAGENT: "turn"}
"""The subfolder of ``mail/`` for each kind of recipient."""

SERVED_FILE = "comm-folder"
"""The file in the state folder that holds the path of its node's comm folder. It may be missing."""


def state_path(environ: Mapping[str, str], configured: str | None) -> str:
    """Return the node's state folder: the configured one, or else ``$XDG_STATE_HOME/sotbus``.

    The result is a relative path if there is no home folder.

    :param configured: ``node.state`` of the config.
    """
    if configured:
        return os.path.abspath(os.path.expanduser(configured))
    base = environ.get("XDG_STATE_HOME", "")
    if not os.path.isabs(base):  # a relative one is ignored (XDG base directories)
        base = os.path.join(environ.get("HOME") or os.path.expanduser("~"), ".local", "state")
    return os.path.join(base, "sotbus")


def announce_state(client: Located, state: str) -> None:
    """Write the path of the node's state folder into the comm folder, so that mail readers can find it.

    A reader's own environment may point to a different folder. The state folder names the comm folder in turn.

    *Errors*: OSError.
    """
    if find_state_folder(client) != (state, True):
        make_folders(client.folder.state)
        replace_file(_announcement(client), os.fsencode(state))
    if _read_path(client.folder.files, f"{state}/{SERVED_FILE}") != client.folder.root:
        replace_file(f"{state}/{SERVED_FILE}", os.fsencode(client.folder.root))


def find_state_folder(client: Located) -> tuple[str, bool]:
    """Return ``(path, is_published)`` for the folder in which the node keeps its own data (its state folder).

    A node publishes that path in the comm folder (by default ``~/.sot-comm``). If none has done so, the path comes from
    the config and the environment, and ``is_published`` is false.
    """
    announced = _read_path(client.folder.files, _announcement(client))
    if os.path.isabs(announced):
        return announced, True
    return state_path(client.environ, client.settings.node_state), False


def is_foreign_state(client: Located, state: str) -> bool:
    """Check whether an unpublished state folder belongs to the node of another comm folder than the caller has named.

    A caller that also names a socket has chosen that socket's node, and may read its mail.
    """
    served = _read_path(client.folder.files, f"{state}/{SERVED_FILE}") if client.folder.is_named else ""
    if not served:
        return False
    from sotbus.client.node import SOCKET, is_sotd_socket
    from sotbus.client.served_folder import is_same_folder

    socket = client.environ.get(SOCKET) or client.settings.node_socket or client.settings.agent_socket
    if socket and not is_sotd_socket(socket):
        return False
    return not is_same_folder(served, client.folder.root)


def _read_path(files: SharedFiles, file: str) -> str:
    try:
        return os.fsdecode(files.read(file))
    except OSError:
        return ""


def open_work_path(folder: Folder, host: str) -> str:
    """Return the path in the comm folder at which a host's node sums up the open work in its state folder."""
    return f"{folder.state}/open-work.{host}"


def _announcement(client: Located) -> str:
    return f"{client.folder.state}/state-folder.{client.box.declared_host}"


def mail_root(state: str, kind: RecipientKind) -> str:
    """Return the path of the :class:`StateMail` for one kind of recipient."""
    return f"{state}/mail/{FOLDERS[kind]}"


class StateMail(Folder):
    """The mailboxes in the node's state folder for one kind of recipient: sessions, services or subagents.

    A mailbox's key is a session's instance ID, a service's name in lower case, or ``<parent>/<agent_id>`` for a
    subagent. A subagent's key may contain any character, so it is hashed to form the file names.
    """

    __slots__ = ()

    def __init__(self, plugins: DefaultPlugins, state: str, kind: RecipientKind) -> None:
        super().__init__(mail_root(state, kind), plugins=plugins)
        self.inboxes = self.cursors = self.state = self.root
        disk = next(
            fs for fs in plugins.file_systems.known() if fs.own_disk
        )  # on any mount, only this box uses the folder
        self.manager: LockManager = FileLockManager(f"{disk.lock_name} state folder", plugins.file_systems)
        self.own_manager = self.manager

    def inbox(self, key: str) -> str:
        return f"{self.root}/{_stem(key)}.jsonl"

    def inbox_lock(self, key: str) -> str:
        return f"{self.root}/{_stem(key)}.lock"

    def cursor(self, key: str) -> str:
        return f"{self.root}/{_stem(key)}.cursor"

    def ensure(self) -> None:
        """Create the folder with mode 0700 if it is missing. *Errors*: FolderError."""
        self.check_owner()
        try:
            if not os.path.isdir(self.root):
                make_folders(self.root)
        except OSError as error:
            raise FolderError(f"cannot create the mail folder {self.root} ({error_reason(error)})") from error


def moved_id(mailbox: str, line: bytes) -> str:
    """Compute the ID of the copy that is made when a subagent's unread message moves to its parent session."""
    from hashlib import sha256

    return sha256(f"{mailbox}\n".encode() + line).hexdigest()


def _stem(key: str) -> str:
    if "/" not in key:
        return key
    from hashlib import sha256

    return sha256(key.encode()).hexdigest()[:32]
