"""The state of the person's inbox on one box, as ``sotbus link --inbox`` reads it from that box's files."""

from __future__ import annotations

import os
from dataclasses import dataclass, field
from typing import get_type_hints

from sotbus.admin.link.memo import Memo
from sotbus.admin.setup import inbox_name
from sotbus.admin.setup.control import NodeControl
from sotbus.admin.setup.record import SetupRecord
from sotbus.client.session.mail import PERSON_CLAIM, read_claim
from sotbus.client.state_folder import StateMail, find_state_folder
from sotbus.config import loader
from sotbus.config.pool import members, read_pool
from sotbus.config.pool_cards import read_card
from sotbus.folder.mailbox import reader
from sotbus.plugin.catalog import DEFAULTS
from sotbus.plugin.defaults import shared_files
from sotbus.plugin.own_node import OwnNode
from sotbus.wire.fields import convert
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.resolve.nodes import KnownNode, select


@dataclass(frozen=True)
class InboxState:
    """A box's report on where it sends the person's mail.

    :param name: the name of the box's own inbox; if it uses another node's, the name that it would get.
    :param configured: its ``human.inbox``, once it is set up.
    :param is_own: whether that inbox is on the box itself.
    :param unread: the number of unread messages in it, if so.
    :param is_linked: whether ``link --inbox`` wrote that setting.
    :param follows_pool: whether the box's config is a copy of that of its pool's first host.
    :param leads_pool: whether the box is the first host of a pool.
    :param independent: the other nodes of that pool whose configs are not such copies.
    :param senders: the nodes that ``link --inbox`` has pointed at this box.
    """

    name: str
    configured: str = ""
    is_own: bool = False
    unread: int = 0
    is_linked: bool = False
    follows_pool: bool = False
    leads_pool: bool = False
    independent: list[str] = field(default_factory=list)
    senders: list[str] = field(default_factory=list)

    @property
    def node(self) -> str:
        """The other node that has the inbox, as the config spells it, or ``""``."""
        return "" if self.is_own else self.configured.partition("@")[2]

    @classmethod
    def from_json(cls, value: object) -> InboxState:
        """Validate another box's report. *Errors*: ValueError, KeyError."""
        given = convert(dict, value)
        return cls(**{name: convert(kind, given[name]) for name, kind in get_type_hints(cls).items()})


def read(node: NodeControl, memo: Memo) -> InboxState:
    """Read this box's state. Its node need not run. *Errors*: SotbusError, OSError."""
    host, folder = node.box.declared_host, loader.config_folder(os.environ)
    own = OwnNode.of(node.config, host)
    configured = inbox_name.planned(node)
    name, _, where = configured.partition("@")
    is_own = not where or bool(select(where, [KnownNode(own.user, own.host)]))
    pool = read_pool(shared_files, folder) if node.record.pool else None
    leads_pool = pool is not None and pool.first == host
    others = [other for other in members(folder) if other != host] if leads_pool else []
    by_hand = (other for other in others if not SetupRecord.load(loader.setup_record(os.environ, other)).enrolled)
    return InboxState(
        name if is_own else memo.own_inbox or inbox_name.choose(node),
        configured,
        is_own,
        unread=count_unread(node, name) if is_own else 0,
        is_linked=configured == memo.inbox,
        follows_pool=node.record.enrolled,
        leads_pool=leads_pool,
        independent=[card.name for other in by_hand if (card := read_card(folder, other))],
        senders=memo.inbox_senders,
    )


def count_unread(node: NodeControl, name: str) -> int:
    """Count the unread mail in a present or former inbox of this box. *Errors*: SotbusError, OSError."""
    state, key = find_state_folder(node.client)[0], name.lower()
    folder = StateMail(DEFAULTS, state, RecipientKind.SERVICE)
    if not os.path.exists(folder.inbox(key)) or read_claim(state, key) != PERSON_CLAIM:
        return 0
    return reader.unread(reader.look_at(node.client.with_folder(folder), key, lambda _: None), key)
