"""``sotbus keys``: manage this node's key pair, and the peers that it trusts.

The secret key is never printed. It is written only to the key file.
"""

from __future__ import annotations

import json
import os
import shlex
from argparse import BooleanOptionalAction
from dataclasses import asdict, replace
from functools import partial
from typing import TYPE_CHECKING, Any

from sotbus.admin.link import oversight
from sotbus.admin.link.planning import GRANTS
from sotbus.admin.setup.rights import apply_rights
from sotbus.cli import arguments, output
from sotbus.cli.context import this_box
from sotbus.cli.parser import LITERAL
from sotbus.cli.watchdog import watchdog
from sotbus.config import all_boxes, documents, editing, key_file, peers, peers_edit, roaming
from sotbus.config import loader as configuration
from sotbus.config.config_edit import DEFAULT
from sotbus.config.loader import key_path
from sotbus.config.peers import ADD, Peer, Right
from sotbus.config.pool_cards import require_removable
from sotbus.errors import BadRequest, ConfigError, FolderError, SotbusError, UsageError
from sotbus.folder.settings import Topology
from sotbus.machine.mounts import find_mount
from sotbus.machine.text import suggest
from sotbus.plugin.default_locks import identity_of
from sotbus.plugin.defaults import DefaultFolder, shared_files
from sotbus.plugin.entry_points import skipped_among
from sotbus.plugin.own_node import OwnNode
from sotbus.wire.kinds import Role

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Iterator

    from sotbus.cli.parser import Parser
    from sotbus.machine.box import Box
    from sotbus.plugin.manager import Plugins

EXPECTED = "expected a PUBLIC_KEY, an --address or --via of a transport that needs no key, or --remove"


class NodeKeyContext:
    """The identity, config and key files of this box's node. *Errors*: ConfigError if the config is invalid."""

    def __init__(self, box: Box) -> None:
        self.config = config = configuration.load_own(os.environ, box.declared_host)
        self.box = box
        self.host = box.declared_host
        self.own = OwnNode.of(config, self.host)
        self.user, self.name = self.own.user, self.own.name
        folder = configuration.config_folder(os.environ)
        self.key_file = key_path(config.node_key_file, folder, self.host)
        self.peers_file = peers.peers_file(folder, self.host)
        self._plugins: Plugins | None = None

    def trust_words(self, public_key: str) -> list[str]:
        """Return the words of the ``sotbus keys trust`` command that makes another box trust this node.

        If ``public_key`` is ``""``, the command names the node's identity, such as a SPIFFE ID, or else its transport.
        """
        words = ["sotbus", "keys", "trust", self.name, *filter(None, [public_key])]
        if self.name.count(".") > 1:
            words += ["--user", self.user]
        role = self.role()
        if role is not None:
            words += ["--role", role]
        address = self.own.identity.address if self.own.identity and not public_key else self.address()
        if not (public_key or self.own.identity):
            ways = self.plugins().addresses(self.host)
            listening = (name for name, way in ways.items() if address and way.own == address)
            words += ["--via", next(listening, self.keyless_transports()[0])]
        if address is not None:
            words += ["--address", address]
        return words

    def grant_words(self) -> list[str]:
        """Return the permission options, such as ``--allow``, for the ``sotbus keys trust`` command that a peer runs.

        They let this node send to addresses on that peer.
        """
        role = self.role() or Role.PEER
        more: dict[str, list[str]] = {Role.HUB: ["--default-route"], Role.PEER: ["--no-view"]}
        return ["--allow", ",".join(GRANTS[role]), *more.get(role, [])]

    def plugins(self) -> Plugins:
        """Return the configured plugins, loading them on the first call. *Errors*: ConfigError, PluginError."""
        from sotbus.plugin.manager import Plugins

        if self._plugins is None:
            self._plugins = Plugins.configured(self.config, output.report, if_installed=True)
        return self._plugins

    def dials(self) -> bool:
        """Return whether a configured plugin can connect to other nodes. *Errors*: see :meth:`plugins`."""
        return bool(self.plugins().addresses(self.host))

    def keyless_transports(self) -> list[str]:
        """Return the transports of a node that needs no key, or ``[]`` if it does. *Errors*: see :meth:`plugins`."""
        return self.plugins().keyless_transports(self.host)

    def address(self) -> str | None:
        """Return the address at which peers reach this node, if it listens. *Errors*: see :meth:`plugins`."""
        return next((way.own for way in self.plugins().addresses(self.host).values() if way.own is not None), None)

    def address_problem(self, address: str) -> str:
        """Return why a peer's address is invalid, or ``""`` if it is valid. *Errors*: see :meth:`plugins`."""
        from sotbus.plugin.manager import Plugins

        plugins = self.plugins() if self.dials() else Plugins.load([DEFAULT], output.report)
        return plugins.address_problem(self.host, address)

    def is_identity(self, address: str | None) -> bool:
        """Return whether a peer's address contains an identity, such as a SPIFFE ID. Such a peer needs no public key.

        *Errors*: see :meth:`plugins`.
        """
        return self.plugins().identify(self.host, address) is not None

    def complete(self, peer: Peer) -> Peer:
        """Return an entry with what follows from any identity in its address. *Errors*: see :meth:`plugins`."""
        if peer.public_key:
            return peer
        return self.own.complete(peer, self.plugins()) or peer

    def role(self) -> str | None:
        """Return this machine's role in a group of machines: ``HUB``, ``LINKED`` or ``GUEST``.

        The hub is the main machine, which the config or the environment names. A linked machine has its own comm folder
        (the folder of inboxes), and a guest mounts the hub's. The folder's file system tells these two apart.

        Return None if no such group is configured, or if the comm folder cannot be located.
        """
        config, box = self.config, self.box
        topology = Topology.of(os.environ, config.hub, config.own_folder)
        if not topology.configured:
            return None
        if topology.names(self.host):
            return Role.HUB
        try:
            inboxes = os.path.realpath(DefaultFolder.of(os.environ, config.comm_home).inboxes)
        except FolderError:
            return None
        mounts = box.mountinfo()
        identity = identity_of(find_mount(inboxes, mounts), box.machine_id or config.machine_id) if mounts else None
        return Role.LINKED if topology.at(inboxes, box).is_linked_on(identity, box) else Role.GUEST


def declare_keys(parser: Parser) -> None:
    parser.describe(
        "Manage the key pair that authenticates this node, and the list of nodes that it trusts. For a link, each "
        "side must trust the other's public key. Each host has its own key file and peers file, even if several "
        "boxes share a home folder. 'sotbus link' does all of this for you.",
        "  sotbus keys new                            generate this node's key pair\n"
        "  sotbus keys show                           print the public key, and the command for the other box\n"
        "  sotbus keys show --json | jq -r .public_key\n"
        "  sotbus keys trust bob.box2 'KEY' --allow send,reply,list    trust a peer that connects to this box\n"
        "  sotbus keys trust bob.box2 --nickname bob  change an entry; '' removes a value\n"
        "  sotbus keys trust ann.labhost 'KEY' --role hub --address tcp://labhost:7710\n"
        "  sotbus keys trust bob.lab --address nats:spiffe://DOMAIN/host/lab/user/bob --allow send,reply,list\n"
        "  sotbus keys trust ann.gpu --via ssh --address ssh:gpu --role hub    no key is needed\n"
        "  sotbus keys trust a.b.box3 'KEY' --user a.b    specify the user part of an ambiguous name\n"
        "  sotbus keys trust bob.box2 --remove        stop trusting a node\n\n"
        "A running node has applied each change when the command returns.\n\n"
        "exit status: 0 success, 1 refused or not confirmed by the node, 2 usage error",
    )
    actions = parser.add_subparsers(dest="action", required=True, metavar="{new,show,trust}")
    new = actions.add_parser("new", help="generate the key pair and print the public key")
    new.flag("--if-missing", "keep an existing key pair instead of failing, for scripts that run again")
    new.flag("--replace", "replace the key pair, also in a running node, and print what its peers must do")
    show = actions.add_parser(
        "show", help="print the public key, its fingerprint, and the command to run on the other box"
    )
    show.flag("--json", "print one JSON object")
    trust = actions.add_parser("trust", help="add or remove a trusted key")
    trust.add("name", "the node's name, USER.HOST, as printed by 'sotbus keys show' on that box", metavar="NAME")
    trust.add("public_key", peers.KEYS["public_key"].about, metavar="PUBLIC_KEY", nargs="?")
    for name, key in peers.KEYS.items():
        if name in ("user", "role", "address"):
            choices = peers.ROLES if name == "role" else None
            trust.add(f"--{name}", key.about, choices=choices)
        elif isinstance(getattr(peers.Peer, name, None), bool):
            trust.add(f"--{name.replace('_', '-')}", key.about, action=BooleanOptionalAction)
        elif name == "allow":
            trust.add("--allow", key.about, metavar="LIST", type=_rights_to_grant)
        elif name != "public_key":
            metavar = {"nickname": "NAME", "hold": "TIME", "via": "PLUGIN"}.get(name, "LIST")
            trust.add(f"--{name}", key.about, metavar=metavar, type=arguments.peer_value(name))
    trust.add("--roaming", "the colleague's node is often offline, so report no outage", action=BooleanOptionalAction)
    trust.flag("--replace", "replace the key of a trusted node, and cut connections with the old one")
    trust.flag("--remove", "remove the node from the peers file")
    # A key may begin with a hyphen.
    trust.read = lambda _, words: trust.parse_intermixed(
        [LITERAL + word if word[:1] == "-" and peers.is_public_key(word) else word for word in words]
    )


def _rights_to_grant(text: str) -> object:
    """Read the value of ``keys trust --allow``. The prefix of a list that adds rights becomes its first item."""
    from sotbus.config.peers import ADD

    rights = arguments.peer_value("allow")(text.removeprefix(ADD) or text)
    if isinstance(rights, tuple) and text.startswith(ADD):
        return (ADD, *rights)
    return rights


def run_keys(given: Namespace) -> int:
    run = {"new": _new, "show": _show, "trust": _trust}[given.action]
    here = NodeKeyContext(this_box())
    for note in skipped_among(here.config.plugins):
        output.report(note)
    if run is not _show:  # refuse root in another user's home: that user could not open root's files
        DefaultFolder.of(os.environ, here.config.comm_home, here.config.trust_owner).check_owner()
    return run(given, here)


def _new(given: Namespace, here: NodeKeyContext) -> int:
    """Generate and show a key pair. *Errors*: KeyFileError."""
    if given.if_missing and given.replace:
        raise UsageError("sotbus keys new: --if-missing cannot be combined with --replace")
    if given.if_missing and os.path.lexists(here.key_file):
        return _show(given, here)
    trusted = peers.read(here.peers_file)  # first, because a node cannot take a new key while this file is invalid
    aside = key_file.create(here.key_file, key_file.KeyPair.new, replace=given.replace)
    if aside is None:
        return _show(given, here)
    output.answer(f"old key     {output.shown(aside)} (kept; every peer must be given the new public key)")
    pool = _publish_key(here)
    if keyed := [peer for peer in trusted if peer.public_key]:
        public = key_file.load_key_pair(here.key_file).public
        output.answer(f"public key  {public}")
        output.answer(f"fingerprint {key_file.fingerprint(public)}")
        for line in _revocation_steps(here, public, keyed, pool):
            output.answer(output.shown(line))
    else:
        _show(given, here)
    _apply(here)
    return 0


def _apply(here: NodeKeyContext) -> None:
    """Have a running node use the edited files. *Errors*: see :func:`apply_rights`."""
    if apply_rights(here.config, here.host):
        output.answer("applied     by the running node")


def _publish_key(here: NodeKeyContext) -> list[str]:
    """If this host is in a login pool, put its key on its card, and return the pool's hosts. *Errors*: ConfigError."""
    from sotbus.admin.link.pool import write_card
    from sotbus.admin.setup.control import NodeControl
    from sotbus.config.pool import members

    try:
        if here.host not in (hosts := members(configuration.config_folder(os.environ))):
            return []
        write_card(NodeControl(here.box))
    except (SotbusError, OSError) as error:
        raise ConfigError(
            f"the key was replaced, but the login pool still trusts the old one: {error}",
            hint="fix that, then run this command again",
        ) from error
    return hosts


def _revocation_steps(here: NodeKeyContext, public: str, keyed: list[Peer], pool: list[str]) -> Iterator[str]:
    """Yield the lines that say how the peers ``keyed`` stop trusting this node's old key."""
    followers = [peer for peer in keyed if any(peer.is_called(f"{here.user}.{host}") for host in pool)]
    others = [peer for peer in keyed if peer not in followers]
    if followers:
        names = ", ".join(peer.name for peer in followers)
        yield f"In the login pool, {names} will drop the old key within seconds, or when a stopped node starts."
    if not others:
        return
    yield "Until you do the following, these nodes still trust the old key and refuse the new one:"
    yield f"  {', '.join(peer.name for peer in others)}"
    yield "On each of them, run this. It keeps the entry's rights, and cuts any connection with the old key:"
    yield f"  {shlex.join(['sotbus', 'keys', 'trust', here.name, public, '--replace'])}"
    yield "Then check the links here with 'sotbus peers'."
    if colleagues := [peer.name for peer in others if peer.name in (here.config.all_boxes or ())]:
        yield f"That ends a link for all boxes. Run 'sotbus link --invite', and have {', '.join(colleagues)} run:"
        yield "  sotbus link --accept INVITATION --replace --all-boxes"
    if len(own := [peer for peer in others if peer.same_user]) > 1:
        logins = shlex.join(f"{peer.user}@{peer.host}" for peer in own)
        yield "Or update your own boxes from here, if you can log in to them:"
        yield f'  for box in {logins}; do sotbus link "$box" --replace --yes; done'


def _show(given: Namespace, here: NodeKeyContext) -> int:
    """Print what another box needs in order to trust this node. *Errors*: KeyFileError, ConfigError."""
    say = output.answer if given.action == "new" else output.out
    identity = here.own.identity
    is_keyless = not os.path.lexists(here.key_file) and (identity or here.keyless_transports())
    public = "" if is_keyless else key_file.load_key_pair(here.key_file).public
    fingerprint = key_file.fingerprint(public) if public else ""
    trusted = peers.read(here.peers_file)
    words = here.trust_words(public)
    if getattr(given, "json", False):
        document = {
            "node": here.name,
            "user": here.user,
            "host": here.own.host,
            "identity": identity.address if identity else None,
            "public_key": public or None,
            "fingerprint": fingerprint or None,
            "key_file": here.key_file,
            "peers_file": here.peers_file,
            "address": here.address(),
            "listen": here.config.plugin_tables.get(DEFAULT, {}).get("listen"),
            "trust": words,
            "peers": [
                {"node": peer.name, "host": peer.host, "address": None, **peers_edit.peer_table(peer)}
                for peer in trusted
            ],
        }
        say(json.dumps(document, ensure_ascii=True))
        return 0
    rows = [
        ("node", here.name),
        ("identity", identity.address if identity else ""),
        ("public key", public),
        ("fingerprint", fingerprint),
        ("key file", here.key_file if public else ""),
        ("peers file", f"{here.peers_file} ({len(trusted) or 'no'} peer{'' if len(trusted) == 1 else 's'})"),
    ]
    for title, value in rows:
        if value:
            say(f"{title:<11} {output.shown(value)}")
    for line in _trust_advice(here, public):
        say(output.shown(line))
    _hint(here)
    return 0


def _trust_advice(here: NodeKeyContext, public: str) -> Iterator[str]:
    """Yield the commands with which another box trusts this node, and say whose boxes they are for."""
    identity = here.own.identity
    role = here.role()
    words = here.trust_words(public)
    where = "the other box" if role is None else "your own boxes only"
    if identity:
        yield f"to trust this node by its identity, run on {where}:"
        yield f"  {shlex.join([*here.trust_words(''), *here.grant_words()])}"
    if public:
        yield "to link two boxes in one step: sotbus link [USER@]HOST, or sotbus link --invite"
    elif not identity:
        yield "this node's transports need no key"
        yield f"to link two boxes in one step: sotbus link [USER@]HOST --via {words[words.index('--via') + 1]}"
    if public or not identity:
        yield f"to trust this node manually, run on {where}:"
        yield f"  {shlex.join([*words, *here.grant_words()])}"
        yield "if both boxes are yours, add: --same-user"
        yield "  without --same-user, 'sotbus recipients' and 'top' on a spoke omit your other spokes"
    if role is None:
        yield "  this box has no hub, so no mail to @handles crosses the link; 'sotbus link' sets one up"
        return
    becomes = "hub and default route" if role == Role.HUB else "spoke"
    yield f"do not give that command to a colleague: this node would become their {becomes}"
    if identity:
        yield f"  they need only its name, its --address, and --allow {','.join(GRANTS[Role.PEER])}"
    else:
        yield f"  to link with a colleague, run 'sotbus link --invite'{'' if role == Role.HUB else ' on your hub'}"


def _hint(here: NodeKeyContext) -> None:
    """Print a hint if a missing plugin or an invalid host name would prevent this node from linking."""
    if not (here.dials() or here.keyless_transports()):
        output.err(f"hint: links need \"{DEFAULT}\" in 'extra_plugins' of {here.config.own_path}")
    try:
        peers.split_node_name(here.name, here.user)
    except BadRequest as error:
        output.err(f"hint: {output.shown(str(error))}; set SOT_SELF_HOST to a plain host name")


def _trust(given: Namespace, here: NodeKeyContext) -> int:
    """Add, change or remove a peer in the peers file. *Errors*: BadRequest, ConfigError."""
    values = {key: value for key in peers.KEYS if key != "user" and (value := getattr(given, key)) is not None}
    if given.remove:
        if given.replace or given.roaming is not None or any(value != "" for value in values.values()):
            raise UsageError("sotbus keys trust: --remove accepts only a name")
        require_removable(configuration.config_folder(os.environ), here.host, given.name)
        old = peers_edit.remove(shared_files, here.peers_file, given.name)
        if old is None:
            hint = suggest(given.name, (peer.name for peer in peers.read(here.peers_file)))
            raise BadRequest(f"{given.name} is not in {here.peers_file}; nothing was changed", hint=hint)
        _revoke_all_boxes(here, old)
        _save_roaming(here, replace(old, marked_roaming=False))
        output.answer(f"removed     {old.name}")
        return _done(here, servers=not (old.public_key or old.via))
    old, peer = _build_peer(given, here, values)
    if old is None or (old.public_key, old.user) != (peer.public_key, peer.user):
        _revoke_all_boxes(here, peer)
    peers_edit.put(shared_files, here.peers_file, peer)
    _save_roaming(here, peer)
    way = f"at {peer.address}" if peer.address else "it connects to this box"
    output.answer(f"trusted     {peer.name} ({peer.role}; {way})")
    if old is not None and old.public_key not in ("", peer.public_key):
        output.answer(f"old key     {_fingerprint(old)}")
    if peer.public_key:
        output.answer(f"fingerprint {_fingerprint(peer)}")
    if peer.allow:
        output.answer(f"allow       {', '.join(peer.allow)}")
        if not peer.public_key and not here.complete(peer).view:
            output.answer(f"view        bare names are not looked up there; send to NAME@{peer.name}, or add --view")
    elif peer.role == Role.PEER:
        output.err(
            f"hint: this entry accepts no mail from {peer.name}; to grant it rights, run: sotbus keys trust "
            f"{peer.name} --allow {','.join(GRANTS[Role.PEER])} --no-view"
        )
    else:
        output.answer(f"allow       only mail to @handles; for addresses add --allow {','.join(GRANTS[peer.role])}")
    if peer.targets is not None:
        output.answer(f"targets     {', '.join(peer.targets) or 'none'}")
    if given.roaming:
        output.answer("roaming     an outage is not reported")
    elif given.roaming is False and here.complete(peer).roams:
        output.err(f"hint: {peer.name} still roams, since it has no ZeroMQ address; --address or --view ends that")
    if Right.OVERSEE in (given.allow or ()) and peer.is_dialled_over_ssh:
        output.err(f"warning: whoever administers {peer.host} can now {oversight.EFFECT}")
    if peer.role == Role.LINKED and here.role() != Role.HUB:
        output.err(f"hint: {peers.BOTH_LINKED}")
    is_new = old is None or old.address != peer.address
    status = _done(here, servers=is_new and not (peer.public_key or peer.via))
    if given.targets:  # last, since it may wait for other boxes
        _warn_of_targets(peer)
    return status


def _warn_of_targets(peer: Peer) -> None:
    from sotbus.admin.doctor.checks.targets import check_entry
    from sotbus.cli.doctor import place_here

    watchdog.stop()
    if found := check_entry(place_here(), peer):
        output.err(f"warning: {found.text}; {found.remedy}")


def _revoke_all_boxes(here: NodeKeyContext, peer: Peer) -> None:
    """Delete any grant for all boxes under a peer's name, so that no later entry inherits it."""
    for name in filter(peer.is_called, here.config.all_boxes or ()):
        _merge_stored_config(here)
        keys = (*all_boxes.TABLE, name)
        for path in [file.path for file in here.config.files if file.get(keys) is not None]:
            documents.edit(path, partial(documents.discard, keys=keys), suffix=".toml")
        output.answer(f"revoked     the grant of {name} for all boxes; 'link --accept' with --all-boxes renews it")


def _save_roaming(here: NodeKeyContext, peer: Peer) -> None:
    """Write or delete the roaming mark under a peer's name, and keep the others."""
    config = here.config
    names = [name for name in config.roaming or () if not peer.is_called(name)]
    names += roaming.marked_names([peer])
    if set(names) != set(config.roaming or ()):
        _merge_stored_config(here)
        editing.edit(config, partial(roaming.save, sorted(names)))


def _merge_stored_config(here: NodeKeyContext) -> None:
    from sotbus.admin.setup import config_migrations

    for line in config_migrations.merge(here.config):
        output.err(f"note: {output.shown(line)}")
    here.config = here.config.reread()


def _build_peer(given: Namespace, here: NodeKeyContext, values: dict[str, Any]) -> tuple[Peer | None, Peer]:
    """Build a peer's entry from the options of ``sotbus keys trust``, after validating them.

    Return the existing entry, or None if there is none, and the new entry. Nothing is written.

    :param values: the fields of the entry that the command line sets.

    *Errors*: BadRequest, ConfigError, UsageError.
    """
    if given.public_key is not None and not peers.is_public_key(given.public_key):
        raise BadRequest(f"invalid public key; expected {peers.EXPECTED_KEY}", hint="put the key in single quotes")
    trusted = roaming.apply_marks(peers.read(here.peers_file), here.config.roaming or ())
    old = next((peer for peer in trusted if peer.is_called(given.name)), None)

    address = given.address
    if address is None and old is not None and not old.public_key:
        address = old.address  # it may contain the identity of this keyless peer
    by_identity = False
    if address:
        _check_address(here, address)
        by_identity = here.is_identity(address)

    peer = _merge_options(given, here, values, old)
    if given.public_key is None:
        names_transport = bool(address or peer.via)
        is_keyless = names_transport and not here.plugins().needs_key(here.host, peer)
        if is_keyless:
            if not by_identity:
                peer = replace(peer, via=here.plugins().carrier(here.host, peer))
            peer = replace(peer, public_key="")  # drop the old entry's key
        changes_nothing = not values and given.roaming is None
        can_be_authenticated = bool(peer.public_key or is_keyless or peer.via)
        if changes_nothing or not can_be_authenticated:
            raise UsageError(f"sotbus keys trust: {EXPECTED}")

    if given.roaming is not None:
        peer = replace(peer, marked_roaming=given.roaming)
        if not here.complete(peer).is_colleague:
            raise BadRequest(
                f"{peer.name} is one of your own boxes; nothing was changed",
                hint="your own box roams with --no-view, and is expected to be up with --view",
            )
    if not here.complete(peer).same_user:
        if Right.OVERSEE in (given.allow or ()):
            raise oversight.not_own(peer.name, hint="if it is yours, add --same-user")
        if given.same_user is False:
            peer = oversight.revoke(peer)
    _check_against_own_node(here, given.name, peer, by_identity=by_identity)
    _check_key_is_unused(peer, others=[other for other in trusted if other is not old])
    if old is not None:
        _check_credential_change(here, old, peer, may_replace=given.replace)
    return old, peer


def _check_address(here: NodeKeyContext, address: str) -> None:
    """Raise BadRequest if a peer's address is invalid. A plugin's explanation is preferred to the general one."""
    if problem := here.address_problem(address):
        raise BadRequest(f"invalid address {address!r}: {problem}")
    if not peers.is_address(address):
        raise BadRequest(f"invalid address {address!r}: expected {peers.EXPECTED_ADDRESS}")


def _merge_options(given: Namespace, here: NodeKeyContext, values: dict[str, Any], old: Peer | None) -> Peer:
    """Return a copy of the entry ``old``, or a default entry, with the name and fields from the command line.

    :param values: the fields to set. An empty string clears a field.

    *Errors*: BadRequest if the name cannot be split into a user and a host.
    """
    user, host = peers.split_node_name(given.name, _peer_user(given, here, old))
    fields = asdict(old) if old else {}
    for name, value in values.items():
        fields[name] = None if value == "" else value
    if "view" in values:
        fields["states_view"] = True
    fields.update(user=user, host=host)
    peer = Peer(**fields)
    if ADD in (given.allow or ()):
        kept = old.allow if old else None
        return replace(peer, allow=kept).with_rights(*given.allow)
    return peer


def _peer_user(given: Namespace, here: NodeKeyContext, old: Peer | None) -> str | None:
    """Return the user part of a peer's name, ``USER.HOST``, or None if it must be read from the name alone."""
    if given.user:
        return str(given.user)
    if old is not None:
        return old.user
    is_ambiguous = given.name.count(".") > 1
    if given.same_user and is_ambiguous and given.name.startswith(f"{here.user}."):
        return here.user
    return None


def _check_against_own_node(here: NodeKeyContext, name: str, peer: Peer, *, by_identity: bool) -> None:
    """Raise BadRequest if this node cannot use the peer's identity or transport, or if the peer is this node itself.

    :param name: the peer's name as the user typed it.
    :param by_identity: whether the peer's address contains an identity, such as a SPIFFE ID.
    """
    if by_identity or peer.via:
        problem = here.own.peer_problem(peer, here.plugins())
        if problem:
            raise BadRequest(f"{name} {problem}; nothing was changed")
    if not by_identity and peer.is_called(here.name):
        raise BadRequest(f"{name} is this node itself; nothing was changed")
    if peer.public_key == _own_public(here):
        raise BadRequest(f"that is this node's own public key, not {name}'s; nothing was changed")


def _check_key_is_unused(peer: Peer, others: list[Peer]) -> None:
    """Raise BadRequest if another trusted peer has this peer's public key."""
    if not peer.public_key:
        return
    for other in others:
        if other.public_key == peer.public_key:
            raise BadRequest(f"{other.name} already has that public key; nothing was changed")


def _check_credential_change(here: NodeKeyContext, old: Peer, new: Peer, *, may_replace: bool) -> None:
    """Raise BadRequest if the key or identity by which a peer is trusted would change without ``--replace``."""
    has_credential = bool(old.public_key) or here.is_identity(old.address)
    if not has_credential or may_replace:
        return
    old_credential = old.public_key or old.address
    new_credential = new.public_key or new.address
    if old_credential == new_credential:
        return
    description = f"key (fingerprint {_fingerprint(old)})" if old.public_key else f"identity ({old.address})"
    raise BadRequest(
        f"{old.name} is already trusted with a different {description}; nothing was changed",
        hint="confirm the change with the node's owner, then use --replace",
    )


def _own_public(here: NodeKeyContext) -> str | None:
    """Return this node's public key, or None if it has no usable key."""
    try:
        return key_file.load_key_pair(here.key_file).public
    except key_file.KeyFileError:
        return None


def _fingerprint(peer: Peer) -> str:
    return key_file.fingerprint(peer.public_key)


def _done(here: NodeKeyContext, *, servers: bool) -> int:
    """Print the path of the changed peers file, and have a running node apply it. Return exit status 0.

    :param servers: also remind the user to update the access lists of the message servers, such as NATS.
    """
    output.answer(f"peers file  {output.shown(here.peers_file)}")
    if servers:
        output.answer("servers     to update their access lists, reload them with the output of 'sotbus config server'")
    _apply(here)
    return 0
