"""Advice for a link that is down, chosen by the transport's ``cause`` and by who owns the other node.

Nobody can log in as a colleague, so that advice says whom to ask. Its command works on any of their boxes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.wire.boxes import command_on
from sotbus.wire.link_states import LinkCause

if TYPE_CHECKING:
    from sotbus.config.peers import Peer

FOR_COLLEAGUE: dict[str, str] = {
    LinkCause.UNRESOLVED: (
        "check this box's DNS, or ask {user} for a new invitation with an --address that it can reach"
    ),
    LinkCause.UNREACHABLE: "ask {user} whether {host} is running; if it is, a firewall probably blocks {address}, "
    "and {user} must have that port opened, or invite you with another --address",
    LinkCause.REFUSED: "ask {user} to run '{restart}'; if that does not help, {user} has not accepted your invitation, "
    "or a firewall rejects {address}",
    LinkCause.KEY_REFUSED: "ask {user} to accept your invitation on {host}, with --replace if your key is new; "
    "'sotbus link --invite' prints it",
    LinkCause.WRONG_KEY: "ask {user} for a new invitation from {host}, and accept it with --replace",
}

FOR_OWNER: dict[str, str] = {
    LinkCause.UNRESOLVED: "check this box's DNS, or link with {host} again and give its --address",
    LinkCause.UNREACHABLE: (
        "check that {host} is running; if it is, have its firewall pass {address}, or link with --via ssh"
    ),
    LinkCause.REFUSED: "start its node with '{restart}'; if that node runs, a firewall rejects {address}",
    LinkCause.KEY_REFUSED: "run 'sotbus link {host} --replace'; in a login pool, run 'sotbus doctor' on both hosts",
}


def advise(peer: Peer, cause: str) -> str:
    """Return what may bring a link back, or ``""`` if the cause is unknown."""
    templates = FOR_COLLEAGUE if peer.is_colleague else FOR_OWNER
    template = templates.get(cause, "")
    return template.format(user=peer.user, host=peer.host, address=peer.address, restart=_restart(peer))


def advise_without_cause(peer: Peer) -> str:
    """Return what may bring back a link whose transport names no cause."""
    if peer.is_colleague:
        return f"ask {peer.user} to check that {peer.host} is running, and to run '{_restart(peer)}'"
    return f"check that {peer.name} and its node are running; 'sotbus peers' shows the link"


def needs_person(peer: Peer, cause: str) -> bool:
    """Check whether a cause lasts until somebody acts.

    A wrong key is only inferred from a broken handshake, which a tunnel between one's own boxes also causes.
    """
    return cause == LinkCause.KEY_REFUSED or (cause == LinkCause.WRONG_KEY and peer.is_colleague)


def _restart(peer: Peer) -> str:
    return command_on(peer.name, "node restart")
