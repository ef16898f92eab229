"""The address of the person's inbox (docs/inbox.md).

To senders and to other nodes, the inbox is a service that is always up. No process or token can hold its name.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.client.session.mail import PERSON_CLAIM, read_claim
from sotbus.client.state_folder import StateMail
from sotbus.errors import ConfigError, Conflict, SotbusError
from sotbus.machine.text import bounded
from sotbus.plugin.catalog import DEFAULTS
from sotbus.state.values import Sender
from sotbus.wire.address import Address, Name, is_service, parse
from sotbus.wire.boxes import command_on
from sotbus.wire.kinds import Proof, RecipientKind, SenderKind
from sotbus.wire.label import HUMAN
from sotbus.wire.resolve.local import HERE, ResolvedTarget
from sotbus.wire.resolve.nodes import select

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sotbus.client.session.client import Client
    from sotbus.state.sessions.services import ServiceTable
    from sotbus.state.values import Dispatch
    from sotbus.wire.address import Target
    from sotbus.wire.resolve.nodes import KnownNode


def is_name_taken(name: str, client: Client, state: str, labels: Iterable[str]) -> bool:
    """Check whether a session or service has a name, or a service has left a mailbox under it. This blocks.

    A name that the inbox has had stays the inbox's. Files that cannot be read are ignored.

    :param name: in lower case.
    :param state: the node's state folder.
    :param labels: the labels of the node's sessions.
    """
    with suppress(OSError):
        claim = read_claim(state, name)
        if claim == PERSON_CLAIM:
            return False
        if claim or os.path.exists(StateMail(DEFAULTS, state, RecipientKind.SERVICE).inbox(name)):
            return True
    in_use = list(labels)
    with suppress(SotbusError, OSError):
        in_use += client.registry.agents()
    return name in map(str.lower, in_use)


class PersonInbox:
    """The place where this node sends mail for its person. Only :meth:`open` blocks.

    ``address`` is the target to send to, on this node or another; it is empty if the inbox cannot have its name, and
    ``trouble`` then says why. ``name`` is the inbox's name if it is on this node, and otherwise empty.

    ``mailbox`` is the name of the person's mailbox on this node, or empty if there is none. That is the inbox or, if
    the inbox is elsewhere, a mailbox for the answers to what the person did here (:mod:`sotbus.node.passing_on`).

    :param configured: the config's ``human.inbox``. Its ``@NODE`` may name this node, so that boxes can share a config.
    """

    def __init__(self, configured: str, own: KnownNode) -> None:
        name, _, node = configured.partition("@")
        self.configured = configured
        self._node = own.name
        self._target = Address(Name(name), own.name if not node or select(node, [own]) else node)
        self._bare_names = {name.lower(), HUMAN} if self._target.node != own.name else {name.lower()}
        self._own_prefixes = (f"{name}@{own.user}.", f"{HUMAN}@{own.user}.")
        self.trouble: SotbusError | None = None
        self._conflict: Conflict | None = None
        if not is_service(name):
            self.trouble = ConfigError(
                f"{name} cannot be the name of your inbox",
                hint="set [human] inbox to another name, then run 'sotbus node restart'",
            )

    @property
    def address(self) -> str:
        return "" if self.trouble else str(self._target)

    @property
    def name(self) -> str:
        return "" if self.trouble or self._target.node != self._node else str(self._target.recipient)

    @property
    def mailbox(self) -> str:
        return "" if self.trouble or self._conflict else str(self._target.recipient)

    @property
    def own_address(self) -> str:
        """The address of ``mailbox``, under which the person sends from this node; empty if there is none."""
        return self.mailbox and f"{self.mailbox}@{self._node}"

    def make_sender(self, answers_to: str) -> Sender:
        """Return the sender of the person's mail. *Errors*: SotbusError if the person has no mailbox on this node."""
        if error := self.trouble or self._conflict:
            raise error
        is_elsewhere = answers_to and parse(answers_to).node not in ("", self._node)
        return Sender(
            SenderKind.SERVICE,
            Name(self.mailbox),
            self._node,
            proof=Proof.PERSON,
            answers_to=answers_to if is_elsewhere else "",
        )

    def is_own_address(self, address: str) -> bool:
        """Check whether a full address is that of the person's mailbox on one of their boxes."""
        return address.startswith(self._own_prefixes)

    def check_is_here(self) -> None:
        """Check that the inbox is on this node. *Errors*: SotbusError."""
        if self.trouble:
            raise self.trouble
        if not self.name:
            hint = f"run 'sotbus human' on that box, or '{command_on(self._target.node, 'human')}' here"
            raise ConfigError(f"your inbox is {self.address}, on another node", hint=hint)

    def advise_reply(self, message_id: str) -> str:
        """Say how to answer a message of the inbox if that is on another node. Otherwise return ``""``."""
        command = command_on(self._target.node, f"reply {bounded(message_id)} TEXT")
        return "" if self.name else f"if it is in your inbox, which is on another box, run '{command}'"

    def give_up_name(self) -> None:
        """Leave the default name to the session or service that has it. Call this before :meth:`open`."""
        self.trouble = Conflict(
            f"your inbox cannot be called {self.name}, because a session or service has that name",
            hint="run 'sotbus setup', or set [human] inbox to another name and restart the node",
        )

    def open(self, services: ServiceTable) -> None:
        """Reserve the name of the person's mailbox. A service that already has it keeps it. *Errors*: StoreError."""
        try:
            if self.mailbox:
                services.reserve(self.mailbox, is_listed=bool(self.name))
        except Conflict as error:
            if self.name:
                self.trouble = error
            else:  # mail still reaches the inbox
                self._conflict = error

    def has_received(self, sent: Dispatch) -> bool:
        """Check whether the pipeline files a message in the person's mailbox on this node."""
        return sent.kind == RecipientKind.SERVICE and sent.node == HERE and sent.mailbox == self.mailbox.lower()

    def find_mailbox(self) -> ResolvedTarget | None:
        """Return the person's mailbox on this node as a destination, or None if there is none."""
        return ResolvedTarget(RecipientKind.SERVICE, Address(Name(self.mailbox), self._node)) if self.mailbox else None

    def expand(self, target: Target) -> Target:
        """Return the inbox's full address if ``target`` is its bare name, and any other target unchanged.

        Linked nodes may each have an inbox of that name, so they must not be asked.
        """
        is_bare = isinstance(target, Address) and not target.node and self.is_called(str(target.recipient))
        return self._target if is_bare else target

    def is_called(self, name: str) -> bool:
        """Check whether a bare name means the inbox. An inbox on another node also answers to ``human``."""
        return not self.trouble and name.lower() in self._bare_names

    def has_moved(self, name: str) -> bool:
        """Check whether a bare name means the inbox, and that is on another node."""
        return not self.name and self.is_called(name)
