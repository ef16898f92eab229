"""The shortest address that resolves to each recipient in a list (docs/addressing.md, Listing). No I/O."""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import TYPE_CHECKING

from sotbus.errors import BadRequest
from sotbus.wire.address import Instance, parse
from sotbus.wire.kinds import RecipientKind

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterable, Mapping, Sequence

    from sotbus.wire.results import Listed


def by_label(row: Listed) -> str:
    """Return the address, without a node, that names a session or a subagent by its label."""
    return f"{row.address.partition('/')[0]}/{row.label}" if row.kind == RecipientKind.SUBAGENT else row.label


def is_typable(address: str) -> bool:
    """Check that a label is read as a name or a subagent, and not as an ID, an option or an invalid address."""
    try:
        return not address.startswith("-") and not isinstance(parse(address).recipient, Instance)
    except BadRequest:
        return False


class ShortestAddresses:
    """The chooser of the address to type for each listed recipient.

    :param rows: all listed recipients. A row has ``to`` if its own node has confirmed that its label resolves to it.
    :param here: this node's name.
    :param view: the other nodes on which an address without ``@node`` is looked up.
    :param is_whole: whether ``rows`` has every live recipient of this node and of the view.
    :param folder_nodes: the nodes whose handles may belong to another node's session: those that share this node's comm
        folder, and the user's own hub. Any other peer could claim a session for a handle, and so divert its mail.
    :param selector: returns the shortest text that selects a node after the ``@``.
    :param expand: returns the inbox's full address for a bare name of the person's inbox, and any other name unchanged.
    :param folder_hub: the node that lists the handles of this node's comm folder, if that is another node.
    :param colleagues: the hub of each colleague's node. Its handles may belong to sessions on that colleague's boxes.
    """

    def __init__(
        self,
        rows: Sequence[Listed],
        here: str,
        view: Container[str],
        is_whole: bool,
        folder_nodes: Container[str],
        selector: Callable[[str], str],
        expand: Callable[[str], str] = str,
        folder_hub: str = "",
        colleagues: Mapping[str, str] | None = None,
    ) -> None:
        hubs = colleagues or {}
        self._folder_hub = folder_hub
        self._expand = expand
        self._here, self._view, self._is_whole, self._selector = here, view, is_whole, selector
        self._uses = Counter(_name(row).lower() for row in rows if _node(row) == here or _node(row) in view)
        sessions = {row.address: row for row in rows if row.kind == RecipientKind.INSTANCE}
        live = {(hubs.get(_node(row), ""), _name(row)): row for row in sessions.values() if row.live}
        self._holders: dict[str, Listed] = {}
        self._handles: dict[str, list[Listed]] = defaultdict(list)
        for row in rows:
            if row.kind == RecipientKind.HANDLE:
                hub = hubs.get(_node(row), "")
                elsewhere = live.get((hub, row.instance)) if _node(row) == hub or _node(row) in folder_nodes else None
                if holder := sessions.get(f"{row.instance}@{_node(row)}") or elsewhere:
                    self._holders[row.address] = holder
                    self._handles[holder.address].append(row)

    def add_to(self, rows: Iterable[Listed]) -> None:
        """Set ``to`` in these rows. A session and its handles get the same address, a name if they have one."""
        for row, to in [(row, self._choose(row)) for row in rows]:
            row["to"] = to

    def _choose(self, row: Listed) -> str:
        if row.kind == RecipientKind.HANDLE:
            row = self._holders.get(row.address, row)
        names = [
            self._address(handle) for handle in self._handles.get(row.address, ()) if row.kind == RecipientKind.INSTANCE
        ]
        if row.to:  # on another node, an unlisted handle of that name would win over the label
            names.append(self._at(row.to, _node(row), is_unique=False))
        return min(names, key=len) if names else self._address(row)

    def _address(self, row: Listed) -> str:
        is_mounted = row.kind == RecipientKind.HANDLE and _node(row) == self._folder_hub
        if is_mounted and not self._view and not self._uses[_name(row).lower()]:
            return self._at(_name(row), self._here, is_unique=True)  # this works even while that node is down
        is_unique = self._is_whole and row.live and self._uses[_name(row).lower()] == 1
        return self._at(_name(row), _node(row), is_unique)

    def _at(self, name: str, node: str, is_unique: bool) -> str:
        is_bare = (is_unique or not self._view) if node == self._here else (is_unique and node in self._view)
        if (expanded := self._expand(name)) != name:
            is_bare = expanded == f"{name}@{node}"
        return name if is_bare else f"{name}@{self._selector(node)}"


def _name(row: Listed) -> str:
    return row.address.partition("@")[0]


def _node(row: Listed) -> str:
    return row.address.partition("@")[2]
