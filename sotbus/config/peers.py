"""The peers file: the nodes that this one talks to, each with its role and its public key.

    [peers."ann.labhost"]                 # the peer's name, <user>.<host>, in quotes
    user = "ann"                          # the <user> part of the name; optional if the name has only one dot
    public_key = "..."                    # 40 characters; not needed if the address itself identifies the peer
    role = "hub"                          # hub, linked, guest or peer; see below
    address = "tcp://labhost:7710"        # where to connect to the peer; omit it if the peer connects to this node
    allow = ["send", "reply", "list"]     # what the peer may do; if omitted, only mail for handles is exchanged

A hub is the main machine of a group. The role ``hub`` means that the peer is this node's hub. ``linked`` and ``guest``
mean that this node is the peer's hub: a linked peer has its own mailboxes, and a guest mounts this node's. ``peer``
means that neither is the other's hub.

``sotbus link`` and ``sotbus keys trust`` write the file (:mod:`.peers_edit`), and a person may edit it. Each machine
has its own, even if several share a home folder. docs/links.md describes the other keys.
"""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass, field, fields, replace
from enum import StrEnum
from typing import TYPE_CHECKING, Any

from sotbus.config.key import Key, is_dotted, text
from sotbus.config.loader import peers_file as peers_file
from sotbus.config.table import Problem, TableReader, parse, quoted, shown
from sotbus.errors import BadRequest, ConfigError
from sotbus.folder.registry.handles import is_handle
from sotbus.machine.files import open_regular, read_to_end
from sotbus.machine.times import DAY_S, duration_s, with_plain_units
from sotbus.wire.address import UUID, Instance, is_service
from sotbus.wire.address import parse as parse_address
from sotbus.wire.kinds import Role

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.config.table import Lines

TABLE = "peers"

ROLES = (Role.HUB.value, Role.LINKED.value, Role.GUEST.value, Role.PEER.value)
"""The roles that a peer can have for this node.

A peer is this node's hub, a box that has this node as its hub, a box that mounts this node's comm folder (a guest), or
an equal.
"""

COUNTERPARTS: dict[str, tuple[Role, ...]] = {
    Role.HUB: (Role.LINKED, Role.GUEST),
    Role.LINKED: (Role.HUB,),
    Role.GUEST: (Role.HUB,),
    Role.PEER: (Role.PEER,),
}
"""For each role that this node gives a peer, the roles that the peer may give this node in return."""


class Right(StrEnum):
    """A right that ``allow`` can grant a peer."""

    SEND = "send"
    REPLY = "reply"
    """To reply and acknowledge."""
    LIST = "list"
    """To list recipients."""
    FORWARD = "forward"
    """To have this node forward mail to a third node."""
    RELAYED = "relayed"
    """To relay mail from a third node."""
    OVERSEE = "oversee"
    """To see this box's feed, jobs, last words and dialogs, and to pause and resume its agents.

    It has no effect without ``same_user``.
    """


RIGHTS = tuple(right.value for right in Right)
"""The rights as the peers file spells them, in the order in which it lists them."""

MAIL_RIGHTS = tuple(right for right in RIGHTS if right != Right.OVERSEE)

ADD = "+"
"""The prefix of a list after ``keys trust --allow`` that adds to an entry's rights instead of replacing them."""

BOTH_LINKED = "a linked box must trust its hub with --role hub; otherwise neither node is the hub"

KEY_CHARACTERS = 40
"""The length of a 32-byte CURVE key in Z85 (ZeroMQ RFC 32)."""

Z85 = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ.-:+=^!/*?&<>()[]{}@%$#"

MAX_NAME = 255
"""Maximum length of a node's name, the same as for a fully qualified host name (RFC 1035, 2.3.4)."""

MAX_NICKNAME = 64

MAX_ADDRESS = 1024
"""Maximum length of a peer's network address, in characters."""

OTHERS_WRITE = 0o022

HOLD = "7d"
"""How long a node holds mail for an unreachable peer by default. That covers a laptop that sleeps for a week."""

NO_HOLD = "off"
"""The value of ``hold`` that turns holding off."""

MAX_HOLD_DAYS = 365


EXPECTED_KEY = "40 Z85 characters, as printed by 'sotbus keys show' on that box"
LACKS_KEY = f"is missing the key 'public_key'; expected {EXPECTED_KEY}"
EXPECTED_ADDRESS = "SCHEME:REST without spaces, such as tcp://HOST:PORT; omit it if the peer connects to this box"


def _public_key(value: Any) -> str:
    if is_public_key(text(value)):
        return str(value)
    raise ValueError(EXPECTED_KEY)


def _role(value: Any) -> str:
    if text(value) in ROLES:
        return str(value)
    raise ValueError(f"one of {', '.join(ROLES)}")


def _address(value: Any) -> str:
    if is_address(text(value)):
        return str(value)
    raise ValueError(EXPECTED_ADDRESS)


def _via(value: Any) -> str:
    if isinstance(value, str) and is_dotted(value):
        return value
    raise ValueError('the name of a transport plugin in quotes, such as "ssh"')


def _nickname(value: Any) -> str:
    if isinstance(value, str) and is_dotted(value) and "." not in value and len(value) <= MAX_NICKNAME:
        return value
    raise ValueError(f"1 to {MAX_NICKNAME} characters from A-Za-z0-9_-, in quotes")


def _rights(value: Any) -> tuple[str, ...]:
    if isinstance(value, list) and all(item in RIGHTS for item in value):
        return tuple(right for right in RIGHTS if right in value)
    raise ValueError(f"a list of any of {', '.join(map(quoted, RIGHTS))}")


def _targets(value: Any) -> tuple[str, ...]:
    if isinstance(value, list) and all(isinstance(item, str) and _is_target(item) for item in value):
        return tuple(value)
    raise ValueError(
        'a list of service names, session IDs, @handles and NAME@BOX, such as ["guard", "@reviewer", "scope@desk"]'
    )


def _is_target(name: str) -> bool:
    if name.startswith("@"):
        return is_handle(name[1:])
    try:
        address = parse_address(name)
    except BadRequest:
        return False
    if isinstance(address.recipient, Instance):
        return True
    recipient = str(address.recipient)
    return not UUID.match(recipient) and (is_service(recipient) or bool(address.node and is_handle(recipient)))


def _hold(value: Any) -> str:
    with suppress(ValueError):
        if isinstance(value, str):
            value = with_plain_units(value)  # so that a form such as 12:00:00 ends with a unit
        has_unit = isinstance(value, str) and value[-1:].isalpha()
        if value == NO_HOLD or (has_unit and duration_s(value) <= MAX_HOLD_DAYS * DAY_S):
            return str(value)
    raise ValueError(f'a duration in quotes, such as "7d" or "12h", of at most {MAX_HOLD_DAYS} days, or "{NO_HOLD}"')


def _flag(value: Any) -> bool:
    if isinstance(value, bool):
        return value
    raise ValueError("true or false")


def _key(read: Callable[[Any], object], about: str) -> dict[str, object]:
    """Return the dataclass metadata that declares a field of :class:`Peer` as a key in the peers file.

    :param about: the help text of the matching ``sotbus keys trust`` option.
    """
    return {"read": read, "about": about}


@dataclass(frozen=True)
class Peer:
    """Another node that this node talks to. Each field with metadata is a key of its table in the peers file.

    ``user`` and ``host`` are separate, since a name with several dots does not say where the user ends.
    """

    user: str
    host: str
    public_key: str = field(default="", metadata=_key(_public_key, "the peer's public key, in single quotes"))
    role: str = field(
        default=Role.PEER.value,
        metadata=_key(_role, "the peer's role for this box (default: peer); use hub for this box's hub"),
    )
    address: str | None = field(
        default=None, metadata=_key(_address, "address to connect to, such as tcp://HOST:PORT; '' removes it")
    )
    nickname: str | None = field(
        default=None, metadata=_key(_nickname, "short name for the peer in addresses and mail")
    )
    allow: tuple[str, ...] | None = field(
        default=None, metadata=_key(_rights, "rights to grant the peer; +LIST adds to those that it has")
    )
    targets: tuple[str, ...] | None = field(
        default=None,
        metadata=_key(_targets, "restrict the peer to these @handles, IDs, registered services and NAME@SPOKE"),
    )
    same_user: bool = field(default=False, metadata=_key(_flag, "the peer belongs to the same user as this node"))
    view: bool = field(default=True, metadata=_key(_flag, "also look up bare names and IDs on the peer"))
    default_route: bool = field(default=False, metadata=_key(_flag, "route mail for unknown nodes through the peer"))
    owner: str = ""
    """The user identity in the peer's address, shared by all nodes of one user; ``""`` for a peer trusted by its key.
    """
    states_view: bool = field(default=False, compare=False, repr=False)
    """Whether the entry has the key ``view``. Without it, another user's identity is outside the view."""
    hold: str | None = field(
        default=None,
        metadata=_key(_hold, f"how long mail waits here while the peer is unreachable, or off (default: {HOLD})"),
    )
    via: str | None = field(
        default=None, metadata=_key(_via, "the transport plugin of this link, such as ssh, if it uses no public key")
    )
    all_boxes: bool = False
    """Whether the peer is a colleague's hub whose link covers all boxes; see :mod:`sotbus.config.all_boxes`."""
    marked_roaming: bool = field(default=False, compare=False)
    """Whether the peer is a colleague who was accepted with ``--roaming``; see :mod:`sotbus.config.roaming`."""

    @property
    def name(self) -> str:
        """The node's name."""
        return f"{self.user}.{self.host}"

    @property
    def is_federated(self) -> bool:
        """Whether the link to this peer carries messages to addresses (``name@node``).

        That needs ``allow`` in the peer's entry. Without it, the link carries only mail for handles.
        """
        return self.allow is not None

    @property
    def is_colleague(self) -> bool:
        """Whether this peer is another user's node."""
        return self.role == Role.PEER and not self.same_user

    @property
    def sees_private(self) -> bool:
        """Whether this peer gets more than the public fields; see :mod:`sotbus.links.public`.

        A hub or spoke without ``allow`` exchanges only mail for handles, as sot-comm does between one user's boxes.
        """
        return self.same_user or not (self.is_federated or self.role == Role.PEER)

    @property
    def in_view(self) -> bool:
        """Whether this node also looks on this peer for the recipient of an address that has no ``@node`` part."""
        return self.is_federated and self.view

    @property
    def roams(self) -> bool:
        """Whether the peer is expected to be offline often, as a laptop or a host of a login pool is.

        A colleague with a ZeroMQ address roams only if it is marked so, and this node's hub never does. Any other peer
        roams if it is outside the view.
        """
        if self.marked_roaming:
            return True
        has_zmq_address = self.via in (None, "zmq") and (self.address or "").startswith("tcp://")
        is_server = self.role == Role.HUB or (self.is_colleague and has_zmq_address)
        return not (self.view or is_server)

    @property
    def is_dialled_over_ssh(self) -> bool:
        """Whether this node reaches the peer by logging in there."""
        return (self.address or "").startswith("ssh:")

    @property
    def hold_time(self) -> str:
        """The value of ``hold`` that is in effect."""
        return self.hold or HOLD

    @property
    def hold_s(self) -> float:
        """The seconds for which this node holds mail that cannot reach the peer; 0 if such mail fails at once."""
        return 0.0 if self.hold == NO_HOLD else duration_s(self.hold_time)

    def may(self, right: Right) -> bool:
        """Return whether this node grants the peer a right."""
        return right in (self.allow or ())

    def with_rights(self, *rights: Right) -> Peer:
        """Return a copy of this entry that also grants these rights."""
        return replace(self, allow=tuple(right.value for right in Right if right in rights or self.may(right)))

    def has_same_way(self, other: Peer) -> bool:
        """Return whether a connection that was made and authenticated for this entry also holds for another."""
        return (self.address, self.public_key) == (other.address, other.public_key)

    def is_called(self, node: str) -> bool:
        """Return whether ``node`` is this peer's name. The user part is case-sensitive and the host part is not."""
        return node.startswith(f"{self.user}.") and node[len(self.user) + 1 :].lower() == self.host.lower()


KEYS = {"user": Key("user", text, "the user part of NAME, if NAME has more than one dot")} | {
    key.name: Key(key.name, key.metadata["read"], key.metadata["about"]) for key in fields(Peer) if key.metadata
}
"""The keys of a peer's table, in the order in which they are written."""


NEED_ALLOW = ("targets", "default_route", "hold")
"""The keys of a peer's table that have no effect without ``allow``. They are rejected in a table that lacks it."""


def clash(role: str, called: str) -> str:
    """Return an error text if this node and a peer disagree about their roles, as when each calls the other its hub.

    Return ``""`` if the roles are compatible or either is unknown.

    :param role: the role that this node gives the peer.
    :param called: the role that the peer gives this node.
    """
    if called not in ROLES or role not in ROLES or called in COUNTERPARTS[role]:
        return ""
    if role == called == Role.LINKED:
        return f"both nodes give each other the role linked: {BOTH_LINKED}"
    if role == called:
        return f"both nodes give each other the role {role}; change one to --role {COUNTERPARTS[role][0]}"
    return f"the peer has the role {role} here, but gives this node the role {called}; expected {COUNTERPARTS[role][0]}"


def split_node_name(node: str, user: str | None = None) -> tuple[str, str]:
    """Split a node's name into its user and its host.

    :param user: the user part; required if the name has more than one dot.

    *Errors*: BadRequest, which says what was expected.
    """
    if not is_dotted(node) or "." not in node or len(node) > MAX_NAME:
        raise BadRequest(
            f"{quoted(node)} is not a valid node name; expected USER.HOST, with characters from A-Za-z0-9_- "
            "separated by dots"
        )
    if user is None:
        if node.count(".") > 1:
            raise BadRequest(
                f"{quoted(node)} has more than one dot, so its user part is ambiguous",
                hint="specify the user with --user, or with the key 'user' in the peers file",
            )
        user = node.partition(".")[0]
    if not is_dotted(user) or not node.startswith(f"{user}."):
        raise BadRequest(
            f"the user of {quoted(node)} is {quoted(user)}; expected a prefix of the name that ends before a dot"
        )
    return user, node[len(user) + 1 :]


def is_public_key(text: str) -> bool:
    """Return whether text is 40 characters of Z85 that encode 32 bytes, five for every four (RFC 32)."""
    if len(text) != KEY_CHARACTERS or text.strip(Z85):
        return False
    for at in range(0, KEY_CHARACTERS, 5):
        number = 0
        for character in text[at : at + 5]:
            number = 85 * number + Z85.index(character)
        if number >= 1 << 32:
            return False
    return True


def is_address(text: str) -> bool:
    """Return whether text has the form ``SCHEME:REST`` with a lower-case scheme (RFC 3986, 3.1).

    The plugin that dials the address validates the rest.
    """
    scheme, _, rest = text.partition(":")
    good_scheme = scheme[:1].isalpha() and not scheme.strip("abcdefghijklmnopqrstuvwxyz0123456789+.-")
    good_rest = rest != "" and text.isprintable() and not set(text) & set(' "\\')
    return good_scheme and good_rest and len(text) <= MAX_ADDRESS


def read(path: str, problem: Callable[[Peer], str] = lambda _: "") -> tuple[Peer, ...]:
    """Return the peers in a peers file, in file order. A missing file has none.

    :param problem: an extra check for each peer that has ``address`` or ``via``. It returns the reason that the
        loaded plugins cannot use that peer, or ``""`` if they can.

    *Errors*: :class:`ConfigError` for the first problem, with its file and line. One problem invalidates the whole
    file.
    """
    data = read_bytes(path)
    peers, problems = validate(path, data, problem) if data else ((), [])
    if problems:
        raise ConfigError(str(problems[0]))
    return peers


def read_bytes(path: str) -> bytes:
    """Read a peers file, or return ``b""`` if it is missing. *Errors*: ConfigError, also if others can write to it."""
    try:
        with open(open_regular(path, follow=True), "rb") as file:
            found = os.fstat(file.fileno())
            if found.st_uid not in (os.geteuid(), 0) or found.st_mode & OTHERS_WRITE:
                raise ConfigError(
                    f"{path}: writable by other users, who could add trusted peers",
                    hint=f"review its content, then run: chmod 600 {path}",
                )
            return read_to_end(file.fileno(), path)
    except FileNotFoundError:
        return b""
    except OSError as error:
        raise ConfigError(f"{path}: cannot be read: {error.strerror or error}") from error


def validate(
    path: str, data: bytes, problem: Callable[[Peer], str] = lambda _: ""
) -> tuple[tuple[Peer, ...], list[Problem]]:
    """Parse a peers file's bytes. Return the peers and the problems in line order; any problem means no peers."""
    parsed = parse(path, data)
    if isinstance(parsed, Problem):
        return (), [parsed]
    text, document = parsed

    def lines() -> Lines:
        from sotbus.config.toml_lines import key_lines

        return key_lines(text)

    reader = TableReader(path, lines)
    for key in document:
        if key != TABLE:
            reader.wrong(
                (key,), f'unknown top-level table or key {quoted(key)}; expected only [{TABLE}."USER.HOST"] tables'
            )
    tables = document.get(TABLE, {})
    if not isinstance(tables, dict):
        reader.wrong((TABLE,), f'{TABLE} is {shown(tables)}; expected a table for each peer, [{TABLE}."USER.HOST"]')
        tables = {}
    peers = [peer for name, table in tables.items() if (peer := _peer(name, table, reader)) is not None]
    _validate_together(peers, reader)
    for peer in () if reader.problems else peers:
        if (peer.address or peer.via) and (why := problem(peer)):
            reader.wrong((TABLE, peer.name, "address" if peer.address else "via"), f"{header(peer.name)} {why}")
    return () if reader.problems else tuple(peers), reader.by_line()


def header(name: str) -> str:
    """Return the TOML header of a peer's table."""
    return f'[{TABLE}."{name}"]' if is_dotted(name) else f"[{TABLE}.{quoted(name)}]"


def _peer(name: str, table: Any, reader: TableReader) -> Peer | None:
    """Convert one table of the peers file to a :class:`Peer`. Return None if the table is invalid."""
    at = (TABLE, name)
    if isinstance(table, dict) and "." not in name and any(isinstance(value, dict) for value in table.values()):
        reader.wrong(at, f'{header(name)} contains nested tables; quote the whole name: [{TABLE}."{name}.HOST"]')
        return None
    before = len(reader.problems)
    values = reader.table(at, header(name), table, KEYS)
    if isinstance(table, dict) and table.keys() <= KEYS.keys() - {"public_key", "address", "via"}:
        reader.wrong(at, f"{header(name)} {LACKS_KEY}")
    if isinstance(table, dict) and ("user" in values or "user" not in table):
        try:
            values["user"], values["host"] = split_node_name(name, values.get("user"))
        except BadRequest as error:
            more = '; add user = "..."' if "user" not in table and name.count(".") > 1 else ""
            reader.wrong((*at, "user") if "user" in table else at, f"{header(name)}: {error}{more}")
    for key in NEED_ALLOW if isinstance(table, dict) and "allow" not in table else ():
        if key in values and values[key] is not False:
            reader.wrong((*at, key), f'{header(name)} {key} has no effect without allow; add allow = ["send", ...]')
    return Peer(**values, states_view="view" in values) if len(reader.problems) == before else None


def _list_claims(peer: Peer) -> list[tuple[str, object]]:
    """List the values of a peer that may conflict with another's. Comparing all pairs of peers would be slow."""
    claims = {
        "name": peer.name.lower(),
        "public_key": peer.public_key,
        "nickname": (peer.nickname or "").lower(),
        "default_route": peer.default_route,
        "role": peer.role == Role.HUB,
    }
    return [(key, value) for key, value in claims.items() if value]


def _validate_together(peers: list[Peer], reader: TableReader) -> None:
    """Record conflicts between peers: a shared name, key or nickname, or a second default route or hub."""
    holders: dict[tuple[str, object], list[int]] = {}
    for place, peer in enumerate(peers):
        at = (TABLE, peer.name)
        rivals: set[int] = set()
        for claim in _list_claims(peer):
            rivals.update(holders.setdefault(claim, []))
            holders[claim].append(place)
        for other in (peers[rival] for rival in sorted(rivals)):
            if peer.is_called(other.name):
                reader.wrong(
                    at, f"{header(peer.name)} duplicates {header(other.name)}; host names are case-insensitive"
                )
            elif peer.public_key and peer.public_key == other.public_key:
                reader.wrong(
                    (*at, "public_key"), f"{header(peer.name)} has the same public key as {header(other.name)}"
                )
            if peer.nickname and peer.nickname.lower() == (other.nickname or "").lower():
                reader.wrong((*at, "nickname"), f"{header(peer.name)} has the same nickname as {header(other.name)}")
            if peer.default_route and other.default_route:
                both = f"{header(peer.name)} and {header(other.name)} both have default_route"
                reader.wrong((*at, "default_route"), f"{both}; only one default route is allowed")
            if peer.role == Role.HUB == other.role:
                reader.wrong(
                    (*at, "role"),
                    f"{header(peer.name)} and {header(other.name)} both have the role hub; only one hub is allowed",
                )
