"""The "Not joined" error, with a hint that fits the session's situation."""

from __future__ import annotations

import os
import shlex
from typing import TYPE_CHECKING

from sotbus.client.session import self_file
from sotbus.client.session.former_hosts import former_hosts
from sotbus.client.session.session import ROOT_SUFFIX, has_inherited_conversation
from sotbus.config.loader import config_folder
from sotbus.errors import FolderError, NotJoined, RegistryUnreadable
from sotbus.plugin.defaults import shared_files

if TYPE_CHECKING:
    from sotbus.client.session.client import Client
    from sotbus.client.session.self_file import SelfFile

NAMED_AT_MOST = 3

UNIDENTIFIED = (
    "this session has no terminal or agent to identify it; choose a file to store its handle, run "
    "'export SOT_COMM_SELF_FILE=/a/private/file' (the same file for every command), then run 'sotbus "
    "join'; or send without joining, with 'sotbus send --from NAME'"
)

DETACHED = (
    "an agent has started this command, but it no longer runs below that agent, as after '&' or nohup; "
    "to read the agent's mail, run it in the foreground. A script with its own handle needs SOT_COMM_SELF_FILE"
)


def explain(client: Client) -> NotJoined:
    """Build the error for a session that has no handle in its project folder."""
    session = client.session
    text = f"Not joined: this session has no handle in the project folder {client.project.root}"
    if not (session.guarded or session.ancestry.terminal or session.harness):
        is_detached = not session.ancestry.job and has_inherited_conversation(client.box.harnesses, client.environ)
        return NotJoined(text, hint=DETACHED if is_detached else UNIDENTIFIED)
    try:
        agents = client.registry.agents()
        former = next(iter(former_hosts(client.folder, client.box, config_folder(client.environ), agents)), "")
    except RegistryUnreadable:
        former = ""
    if former:
        return NotJoined(
            text,
            hint=f"this machine has files under its former name {former}; run 'sotbus init --rename {former}'",
        )
    files = _elsewhere(client)[:NAMED_AT_MOST]
    if not files:
        may_be_person = session.shared_path and not session.harness  # it is no job, and has no pin or agent's variables
        or_inbox = ", or 'sotbus human' for your own inbox" if may_be_person else ""
        return NotJoined(text, hint=f"run 'sotbus join'{or_inbox}")
    elsewhere = ", ".join(f"@{file.handle} in {file.root}" for file in files)
    return NotJoined(text, hint=f"this session is {elsewhere}; go back with: cd {shlex.quote(files[0].root)}")


def _elsewhere(client: Client) -> list[SelfFile]:
    """Find the handles that this session holds in other project folders, and return the files that store them.

    Handles that are no longer in the registry are left out.
    """
    try:
        agents = client.registry.agents()
        paths = list_self_files(client)
    except (OSError, RegistryUnreadable):
        return []
    found = []
    for path in paths:
        try:
            file = self_file.read(shared_files, path)
        except FolderError:
            continue
        if file is not None and file.handle in agents:
            found.append(file)
    return found


def list_self_files(client: Client) -> list[str]:
    """Return the paths of this session's self files. It has one for each project, unless a variable names the file."""
    session = client.session
    if session.guarded:
        return [session.own_path]
    if session.own_path.endswith(self_file.NOPANE):
        return []
    start = os.path.basename(session.own_path)[:-ROOT_SUFFIX] + "-"
    length = len(start) + ROOT_SUFFIX - 1
    names = sorted(os.listdir(client.folder.selves))
    return [f"{client.folder.selves}/{name}" for name in names if name.startswith(start) and len(name) == length]
