"""Which handle a join takes, decided under the registry lock (sot-comm v1, Handles)."""

from __future__ import annotations

from sotbus.comm.own_record import harness_instance
from sotbus.comm.registry_entry import LIVE_S, Entry
from sotbus.comm.session import handles, self_file
from sotbus.errors import SlotTaken
from sotbus.machine import IS_MACOS
from sotbus.wire.message import shown, stamp

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

    from sotbus.comm.client import Client


def choose(
    client: Client, agents: dict[str, Any], wanted: str | None, repin: bool, rows: Mapping[str, bool], previous: str
) -> tuple[str, str]:
    """The handle to write, decided under the registry lock, and the derived one that was left to another session.

    :param rows: handles that the daemon was asked about, and whether a row of it holds each.
    :param previous: the handle that a resumed conversation had, or ``""``.
    """
    session, project = client.session, client.project

    def held(handle: str) -> bool:
        return session.taken_by_another(Entry.find(agents, handle)) and not superseded(agents, handle)

    def free(handle: str) -> bool:
        root = Entry.find_or_empty(agents, handle).root
        if rows.get(handle) or other_spelling(agents, handle):
            return False
        return handle not in agents or (root == project.root and not held(handle))

    if wanted is not None:
        check_spelling(agents, wanted)
        if held(wanted) and not repin:
            entry = Entry.find_or_empty(agents, wanted)
            raise SlotTaken(
                f"@{wanted} is held by another live session on this box ({entry.describe_process()}, in "
                f"{shown(entry.root)}); nothing was written",
                hint="choose another name, or take this one with --repin",
            )
        return wanted, ""
    if handles.is_handle(previous) and not (rows.get(previous) or held(previous) or other_spelling(agents, previous)):
        last = Entry.find(agents, previous)
        is_same = last is not None and (last.root == project.root or last.instance == harness_instance(client))
        if last is None or (is_same and last.has_slot and last.is_on(session.host)):
            return previous, ""
    own = self_file.read(session.own_path)
    if own is not None and own.root == project.root and free(own.handle):
        return own.handle, ""
    if session.shared_path is not None and not session.conversation:
        shared = self_file.read(session.shared_path)
        if shared is not None and shared.root == project.root and free(shared.handle):
            listed = Entry.find(agents, shared.handle)
            if listed is not None and session.may_adopt(listed) and not (session.harness and listed.harness):
                return shared.handle, ""
    derived = handles.derive(project.root, client.box.raw_host, agents)
    handle = handles.beside(derived, free)
    return handle, derived if handle != derived else ""


def other_spelling(agents: Mapping[str, Any], handle: str) -> str:
    """The listed handle whose inbox a new one would share, because macOS ignores case in file names; or ``""``."""
    if not IS_MACOS or handle in agents:
        return ""
    return next((listed for listed in agents if listed.lower() == handle.lower()), "")


def check_spelling(agents: Mapping[str, Any], handle: str) -> None:
    """*Errors*: SlotTaken if there is an :func:`other_spelling`."""
    if listed := other_spelling(agents, handle):
        raise SlotTaken(
            f"@{handle} would share the inbox of @{listed}, because macOS ignores case; nothing was written",
            hint="choose another name",
        )


def owner_before(client: Client, agents: Mapping[str, Any], handle: str) -> str | None:
    """Who had a handle before this join: its project's root, ``""`` where it is not known; None for this project."""
    own, root = self_file.read(client.session.own_path), Entry.find_or_empty(agents, handle).root
    if root == client.project.root or (own is not None and (own.handle, own.root) == (handle, client.project.root)):
        return None
    return root


def leave_others(client: Client, agents: dict[str, Any], kept: str) -> list[str]:
    """Delete this session's other entries, since a session holds one handle; returns their handles.

    A pin or a row is one session whatever project it is in; any other session has a handle in each project.
    """
    session, own = client.session, self_file.read(client.session.own_path)
    host, root, guarded = client.box.declared_host, client.project.root, session.guarded
    left: list[str] = []
    for handle, entry in Entry.items(agents):
        if handle == kept or not entry.is_on(host):
            continue
        if not guarded and entry.root != root:
            continue
        if entry.has_slot:
            is_own = session.recorded_by(entry)
        else:  # another program wrote it
            row = entry.workspace_id
            named = own is not None and (own.handle, own.root) == (handle, entry.root)
            is_own = (named or (row != "" and row == session.row)) and not session.taken_by_another(entry)
        if is_own:
            left.append(handle)
    for handle in left:
        del agents[handle]
    return left


def superseded(agents: Mapping[str, Any], handle: str) -> bool:
    """Whether the row of an entry has moved on to another handle (:func:`moved_rows`)."""
    entry = Entry.find(agents, handle)
    return entry is not None and has_moved(entry, moved_rows(agents))


Row = tuple[str, str, str]
"""A row in a project: ``workspace_id``, host and root of its entry."""


def moved_rows(agents: Mapping[str, Any]) -> dict[Row, str]:
    """When each row last joined by another program, which leaves the entry of the handle before as it is.

    sotbus removes that entry when a session takes another handle. The other programs' entries have no ``slot``.
    """
    found: dict[Row, str] = {}
    for _, entry in Entry.items(agents):
        if not entry.has_slot and entry.workspace_id:
            row = _row_of(entry)
            found[row] = max(found.get(row, ""), entry.joined)
    return found


def has_moved(entry: Entry, moved: Mapping[Row, str]) -> bool:
    """Whether the row of this entry, which sotbus wrote, has another handle since. :param moved: of moved_rows."""
    return entry.has_slot and moved.get(_row_of(entry), "") >= (entry.joined or "0")


def _row_of(entry: Entry) -> Row:
    return entry.workspace_id, entry.host, entry.root


def live_bare_name(client: Client, agents: dict[str, Any], handle: str) -> str:
    """The unqualified name, where a live session of another project has it and this one was qualified; else ``""``."""
    bare = next(handles.tiers(client.project.root, client.box.raw_host))
    entry = Entry.find(agents, bare)
    if entry is None or handle == bare or entry.root == client.project.root:
        return ""
    return bare if entry.is_live(client.clock()) else ""


def warn_of_live_owner(client: Client, agents: dict[str, Any], wanted: str) -> None:
    """Warn where a live session of another project has the name until now: a name is taken word for word."""
    entry = Entry.find_or_empty(agents, wanted)
    root = entry.root
    if root in ("", client.project.root) or client.session.recorded_by(entry):
        return
    if entry.is_live(client.clock()):
        client.notify(
            f"WARNING: @{wanted} was taken over from a live session in {shown(root)} on "
            f"{shown(entry.host)}; its mail now goes to this session"
        )


def forget_unborn(agents: dict[str, Any], now_s: float) -> None:
    """Remove the entries of sessions that ``sotbus spawn`` has started and that did not join; their mail stays."""
    before = stamp(now_s - LIVE_S)
    for handle, entry in list(Entry.items(agents)):
        if entry.is_spawning and entry.last_seen < before:
            del agents[handle]
