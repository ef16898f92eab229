"""One end of a link, on this box or behind ssh. Every answer is validated, since it may come from another box."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from sotbus.admin.link import endpoints, grants
from sotbus.admin.link.facts import Change, LinkFacts, write_peers
from sotbus.admin.link.inbox_state import InboxState
from sotbus.admin.link.local import LocalBox
from sotbus.config import roaming
from sotbus.config.peers import Peer
from sotbus.errors import BadRequest, SotbusError
from sotbus.wire.fields import convert


class Side:
    """A proxy for a local or remote :class:`LocalBox`. *Errors* of all methods: SotbusError, which names the box.

    :param call: a function that calls a method of the :class:`LocalBox`, given the method's name and arguments.
    :param title: the box's name in error messages.
    :param hosts: the names and IP addresses at which the box might be reachable, the best first.
    :param ssh: the ssh destination and remote command of the box; empty if it is local or behind its hub.

    ``client_address`` and ``server_address`` are the IP addresses of the ssh connection, as the remote box sees them.
    """

    def __init__(self, call: Callable[..., object], title: str, hosts: Sequence[str], ssh: Sequence[str] = ()) -> None:
        self._call, self.title, self.hosts, self.ssh = call, title, list(hosts), list(ssh)
        self.client_address = self.server_address = ""
        self.refresh_facts()

    @classmethod
    def of(cls, box: LocalBox) -> Side:
        return cls(lambda name, *values: getattr(box, name)(*values), "this box", [])

    def refresh_facts(self) -> None:
        self.facts: LinkFacts = self._ask(LinkFacts.from_json, "facts")

    def do(self, name: str, *values: object) -> None:
        """Call the :class:`LocalBox` method ``name`` on this side's box, for methods that return nothing."""
        self._ask(lambda _: None, name, *values)

    def choose_listen(self, port: int) -> str:
        return str(
            self._ask(lambda value: endpoints.join(*endpoints.split(convert(str, value))), "choose_listen", port)
        )

    def open_port(self, listen: str, token: str) -> bool:
        return bool(self._ask(bool, "open_port", listen, token))

    def reach(self, addresses: list[str], token: str) -> str:
        return str(self._ask(lambda value: value if value in addresses else "", "reach", addresses, token))

    def own_address(self, via: str) -> str:
        """Return the box's address in a plugin's transport, or ``""``. This also checks that the box has the plugin."""
        return str(self._ask(lambda value: convert(str, value), "own_address", via))

    def starts_by(self) -> str:
        return str(self._ask(lambda value: convert(str, value), "starts_by"))

    def held_for(self, name: str) -> int:
        return int(self._ask(lambda value: convert(int, value), "held_for", name))

    def inbox(self) -> InboxState:
        state: InboxState = self._ask(InboxState.from_json, "inbox")
        return state

    def count_unread(self, name: str) -> int:
        return int(self._ask(lambda value: convert(int, value), "count_unread", name))

    def sees_mark(self, name: str, token: str) -> bool:
        return bool(self._ask(lambda value: value == token, "read_mark", name))

    def add(self, change: Change, ssh: Sequence[str] = ()) -> None:
        self.do("add", write_peers([change.entry]), change.hub, change.listen, list(ssh), change.own_folder)
        self.grant([change.entry])
        self.mark_roaming([change.entry])

    def mark_roaming(self, entries: Sequence[Peer]) -> None:
        """Save the roaming mark of each entry that has it."""
        if names := roaming.marked_names(entries):
            self.do("mark_roaming", names)

    def grant(self, entries: Sequence[Peer]) -> None:
        """Save the grant for all boxes of each entry that has it."""
        if keys := grants.granted_keys(entries):
            self.do("grant", keys)

    def restart(self) -> list[str]:
        return list(self._ask(lambda value: convert(list[str], value), "restart"))

    def refresh(self) -> list[str]:
        return list(self._ask(lambda value: convert(list[str], value), "refresh"))

    def round_trip(self, name: str, wait_s: float) -> float:
        return float(self._ask(lambda value: float(convert(float, value)), "round_trip", name, wait_s))

    def _ask(self, read: Callable[[Any], Any], name: str, *values: object) -> Any:
        try:
            answer = self._call(name, *values)
        except (SotbusError, OSError) as error:
            raise SotbusError(f"on {self.title}: {error}", hint=getattr(error, "hint", "")) from error
        try:
            return read(answer)
        except (ValueError, KeyError, OverflowError, BadRequest) as error:
            raise SotbusError(
                f"{self.title} sent an invalid response to '{name}': {error}",
                hint="install the same version of sotbus on both boxes",
            ) from error
