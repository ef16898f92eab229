"""The rule that an inbox belongs to its project, also while no session holds its handle.

An inbox holds its name while it has unread mail, or its project's folder exists. Another project is not given that name
by default. If it gets the name later, the lines before that stay hidden from its sessions. A handle that is asked for
by name passes with its mail, as in sot-comm.

A project is known by its root's path. An inode number cannot show that one has moved, because a new folder often gets
the number of a deleted one. It only tells apart two projects that containers have mounted at one path.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any

from sotbus.client.session.node_presence import is_contained
from sotbus.client.session.record import Records, read
from sotbus.errors import FolderError, SotbusError
from sotbus.folder.folder import refresh_folder
from sotbus.folder.mailbox import reader
from sotbus.folder.mailbox.owner import InboxOwner, read_owner, write_owner
from sotbus.folder.registry import default_handles, handles
from sotbus.folder.registry.entry import Entry
from sotbus.machine.files import error_reason, is_there

if TYPE_CHECKING:
    from sotbus.folder.context import Context


class ProjectInboxes:
    """One project's view of the handles of a comm folder. It remembers what it has read, so use it for one choice.

    :param root: the project's root folder.
    :param agents: the registry's entries.
    :param resumed: the ID of the conversation that the session resumes, if any. It has a right to the inboxes of the
        projects in which it ran, wherever it runs now.
    """

    def __init__(self, context: Context, root: str, agents: dict[str, Any], resumed: str = "") -> None:
        self._context = context
        self._agents = agents
        last_run = (
            read(context.folder.files, Records(context.folder, context.box).path_of_id(resumed)) if resumed else None
        )
        self._resumed = last_run.handles if last_run is not None else {}
        self._own = InboxOwner(root, context.box.declared_host, is_contained=is_contained(context), inode=_inode(root))
        self._owners: dict[str, InboxOwner | None] = {}

    def derive(self) -> str:
        """Return the project's default handle, which may still need a number. *Errors*: see ``handles.derive``.

        That is the name whose inbox the project has, even if a shorter one has become free.
        """
        root = self._own.root
        raw_host = self._context.box.raw_host
        names = default_handles.candidates(root, raw_host)
        for name in names:
            owner = read_owner(self._context.folder, name)
            if owner is not None and self._has_same_path(owner) and self.is_free(name):
                return name
        for name in names:
            if self.is_free(name):
                return name
        # The last has a hash of the path, which other containers' projects share. It gets a number.
        *shorter, _ = handles.tiers(root, raw_host)
        return handles.derive(root, raw_host, self._agents | {name: {} for name in shorter})

    def is_free(self, handle: str) -> bool:
        """Check that neither a registry entry nor an inbox holds a handle for another project."""
        if handle in self._agents and not self._is_registered_here(handle):
            return False
        return not self.is_held(handle)

    def is_held(self, handle: str) -> bool:
        """Check whether a handle's inbox holds it for another project. One that cannot be read does."""
        owner = self._find_other_owner(handle)
        if owner is None:
            return False
        if not self._is_gone(owner):
            return True
        try:
            return reader.unread(self._read_unread(handle), handle) > 0
        except (OSError, SotbusError):
            return True

    def find_other_root(self, handle: str) -> str:
        """Return the root of the other project that a handle's inbox belongs to, or ``""``."""
        owner = self._find_other_owner(handle)
        return owner.root if owner is not None else ""

    def take(self, handle: str, *, with_mail: bool) -> None:
        """Make a handle's inbox this project's. Call it with the registry lock held, before the entry is written.

        :param with_mail: true if the handle was asked for by name. Otherwise :meth:`is_held` must have been false, and
            another project's lines are hidden.

        *Errors*: FolderError, if the inbox had an owner.
        """
        folder = self._context.folder
        stored = read_owner(folder, handle)
        try:
            owner = self._succeed(handle, with_mail=with_mail)
            if stored is None or vars(stored) != vars(owner):
                write_owner(folder, handle, owner)
        except OSError as error:
            if self._find_owner(handle) is None:
                return  # the entry holds the name meanwhile, and its write reports a full disk in sot-comm's words
            raise FolderError(
                f"FAILED: the project of @{handle} cannot be stored in {folder.state} ({error_reason(error)}); "
                "nothing was written"
            ) from error

    def _succeed(self, handle: str, *, with_mail: bool) -> InboxOwner:
        """Return an inbox's next owner, and skip the mail that it must not get. *Errors*: OSError, SotbusError."""
        own = self._own
        before = self._find_owner(handle)
        if before is None:
            return own
        if not with_mail and self._is_resumed_elsewhere(handle, before):
            return before
        own.earlier_lines = before.earlier_lines
        if self._find_other_owner(handle) is None:
            own.taken_at = before.taken_at
        elif not with_mail:
            own.earlier_lines = self._skip_all(handle)
            own.taken_at = self._context.clock()
        return own

    def _find_owner(self, handle: str) -> InboxOwner | None:
        """Return the project of a handle's inbox, or None if it is unknown or there is no inbox."""
        if handle not in self._owners:
            self._owners[handle] = self._read_owner(handle)
        return self._owners[handle]

    def _read_owner(self, handle: str) -> InboxOwner | None:
        folder = self._context.folder
        refresh_folder(folder.inboxes)
        if not os.path.lexists(folder.inbox(handle)):
            return None
        if (owner := read_owner(folder, handle)) is not None:
            return owner
        from sotbus.folder.mailbox import migrations

        return migrations.find_recorded_owner(folder, self._own.host, handle)

    def _find_other_owner(self, handle: str) -> InboxOwner | None:
        """Return the project of a handle's inbox, unless the caller has a right to that mail."""
        owner = self._find_owner(handle)
        if owner is None or self._resumed.get(owner.root) == handle or self._has_same_path(owner):
            return None
        if owner.root == self._own.root:
            return owner
        if self._is_registered_here(handle):  # another sot-comm program has joined since
            return None
        is_linked_here = self._can_see(owner) and os.path.realpath(owner.root) == self._own.root
        return None if is_linked_here else owner

    def _is_registered_here(self, handle: str) -> bool:
        return Entry.find_or_empty(self._agents, handle).root == self._own.root

    def _is_resumed_elsewhere(self, handle: str, owner: InboxOwner) -> bool:
        """Check whether a conversation only borrows its handle, because it is resumed outside its project."""
        return owner.root != self._own.root and self._resumed.get(owner.root) == handle and not self._is_gone(owner)

    def _has_same_path(self, owner: InboxOwner) -> bool:
        """Check whether an owner has this project's path, and no container has mounted another folder there."""
        own = self._own
        if owner.root != own.root:
            return False
        return not (owner.is_contained or own.is_contained) or owner.inode in (0, own.inode)

    def _can_see(self, owner: InboxOwner) -> bool:
        """Check whether an owner's path means the same to the caller."""
        return owner.host == self._own.host and not (owner.is_contained or self._own.is_contained)

    def _is_gone(self, owner: InboxOwner) -> bool:
        """Check whether an owner's folder is known to exist no longer."""
        try:
            return self._can_see(owner) and not is_there(owner.root)
        except OSError:
            return False

    def _read_unread(self, handle: str) -> reader.Snapshot:
        """Return an inbox's unread lines. Its lock is not awaited, since the registry's is held. *Errors*: OSError."""
        refresh_folder(self._context.folder.cursors)
        with reader.UnlockedMailbox(self._context.folder, handle) as mailbox:
            return mailbox.unread()

    def _skip_all(self, handle: str) -> int:
        """Mark all of an inbox as read, and return its number of lines. *Errors*: OSError, SotbusError.

        A poll would otherwise show the broadcasts, which do not count as unread mail.
        """
        seen = self._read_unread(handle)
        reader.advance(self._context, handle, seen)
        return seen.total


def _inode(path: str) -> int:
    try:
        return os.stat(path).st_ino
    except OSError:
        return 0
