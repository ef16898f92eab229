"""``sotbus.send``: one blocking send from any Python process, without a bus, a name or a join."""

from __future__ import annotations

import logging
from contextlib import closing

from sotbus.bus.program import client_maker
from sotbus.bus.values import Sent
from sotbus.comm.session.anonymous import AnonymousOutbox, handle_for
from sotbus.comm.session.autostart import make_node_client
from sotbus.errors import NeedsNode
from sotbus.label import SCRIPT, clean_script_name
from sotbus.plugin.own_node import own_node_name
from sotbus.wire.message import check_text, stamp, wrong_type
from sotbus.wire.operations import SendRequest

log = logging.getLogger("sotbus.bus")


def send(
    to: str, text: str, *, sender: str | None = None, quiet: bool = False, key: str | None = None, hold: bool = True
) -> Sent:
    """Send one message anonymously, as ``sender · anon@node``, like ``sotbus send --from``.

    The call blocks, keeps nothing open, and works in any thread and in forked workers. The comm folder and the config
    are those that the environment selects.

    :param to: ``@handle``, or an address. An address needs the node, and so does ``key``.
    :param sender: the name that the recipient sees; by default ``script``.
    :param quiet: do not wake the recipient.
    :param key: an idempotency key. A repeat with the same sender, target and key files nothing.
    :param hold: if false, fail instead of holding the message for an unreachable node.

    *Durability*: when this returns, the line is on disk.
    *Errors*: TypeError; BadSender; GateRefused; ConfigError, PluginError, FolderError; those of
    :meth:`sotbus.Bus.send`, except NotJoined. Nothing was filed, unless the error has ``outcome_unknown``.
    """
    optional = (("sender", sender, str | None), ("key", key, str | None), ("hold", hold, bool))
    for name, value, kind in (("to", to, str), ("text", text, str), ("quiet", quiet, bool), *optional):
        if not isinstance(value, kind):
            raise wrong_type(name, value, kind.__name__ if isinstance(kind, type) else kind)
    label = clean_script_name(SCRIPT if sender is None else sender)
    client = client_maker(name=None, comm_home=None, config=None, project=None, notify=log.warning)()
    client.folder.check_owner()
    client.session.check_named()
    check_text(text, client.settings.max_text_bytes)
    ts = stamp(client.clock())
    if to.startswith("@") and key is None:
        client.ensure()
        with closing(client.writer_gate):
            AnonymousOutbox(client, label, own_node_name(client), quiet=quiet).send(to[1:], text)
        return Sent(to[1:], ts)
    try:
        sent = make_node_client(client).call(SendRequest(to, text, key=key, quiet=quiet, sender=label, hold=hold))
    except NeedsNode as error:
        if handle := handle_for(to, client.entries()):
            error.hint = f"without a node, send to '@{handle}' and pass no key; otherwise {error.hint}"
        raise
    return Sent(sent.to.address, ts, sent.outcome, sent.id)
