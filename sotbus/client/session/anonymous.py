"""Sending from a script that is in no session, under a name that nobody verifies (docs/addressing.md, Scripts)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sotbus.client.session import self_file
from sotbus.client.session.outbox import Outbox
from sotbus.client.session.self_file import SelfFile
from sotbus.errors import SotbusError
from sotbus.folder.registry.entry import Entry
from sotbus.wire.kinds import Proof, SenderKind
from sotbus.wire.label import ANONYMOUS, SCRIPT, clean_script_name, shown

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.client.session.client import Client


class AnonymousOutbox(Outbox):
    """A sender of messages to handles that needs no join. Its messages appear as from ``label · anon@node``.

    :param label: the result of :func:`sotbus.wire.label.clean_script_name`.
    :param node: the name of this box's node, which need not be running.
    :param quiet: mark the messages so that they wake nobody.

    *Errors* of the constructor: RegistryUnreadable.
    """

    __slots__ = ("_name",)

    def __init__(self, client: Client, label: str, node: str, *, quiet: bool = False) -> None:
        self._name = shown(label, f"{ANONYMOUS}@{node}")
        super().__init__(client)
        origin = {
            "kind": SenderKind.ANONYMOUS,
            "id": ANONYMOUS,
            "node": node,
            "label": label,
            "proof": Proof.USER,
            "attested": False,
        }
        self.fields = {"origin": origin, "quiet": True} if quiet else {"origin": origin}

    def _identify(self) -> tuple[dict[str, Any], SelfFile]:
        return self.client.registry.agents(), SelfFile(self._name, "daemon", "")


def default_name(client: Client) -> str:
    """Return the name for a caller that sends anonymously without choosing one.

    That is its handle if it has joined where the node cannot verify it, as in a container. Otherwise it is ``script``.
    """
    try:
        own = self_file.read(client.folder.files, client.session.own_path)
        if own and client.session.recorded_by(client.registry.find(own.handle)):
            return clean_script_name(own.handle)
        return clean_script_name(client.foreign_handle() or SCRIPT)
    except SotbusError:
        return SCRIPT


def handle_for(to: str, agents: Mapping[str, Any]) -> str:
    """Return the handle that probably reaches the recipient ``to`` without a node, or ``""`` if there is none.

    The address's node is ignored, so the result is only fit for a hint.

    :param agents: the registry's entries.
    """
    name = to.removeprefix("@").partition("@")[0]
    if name in agents:
        return name
    return next((handle for handle, entry in Entry.items(agents) if name and entry.instance == name.lower()), "")
