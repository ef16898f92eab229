"""``sotbus.send``: one blocking send from any Python process, without a bus, a name or a join."""

from __future__ import annotations

import logging
from contextlib import closing
from typing import Unpack

from sotbus.bus.keywords import read_keywords, takes_options
from sotbus.bus.mailer import Mailer
from sotbus.bus.program import client_maker
from sotbus.bus.refusals import classify
from sotbus.bus.values import Sent, make_sent
from sotbus.client.session.anonymous import handle_for
from sotbus.errors import NeedsNode, Refused
from sotbus.wire.label import SCRIPT, clean_script_name
from sotbus.wire.message import check_text, stamp, wrong_type
from sotbus.wire.operations import SendRequest
from sotbus.wire.sending import ScriptKeywords

log = logging.getLogger("sotbus.bus")


@takes_options(ScriptKeywords)
def send(to: str, text: str, *, sender: str | None = None, **options: Unpack[ScriptKeywords]) -> Sent:
    """Send one message anonymously, as ``sender · anon@node``, like ``sotbus send --from``.

    The call blocks, keeps nothing open, and works in any thread and in forked workers. The comm folder and the config
    are those that the environment selects.

    :param to: ``@handle``, or an address. An address needs the node, and so does ``key``.
    :param sender: the name that the recipient sees; by default ``script``.
    :param key: an idempotency key. A repeat with the same sender, target and key files nothing.
    :param hold: if false, fail instead of holding the message for an unreachable node.

    *Durability*: when this returns, the line is on disk.
    *Errors*: TypeError; BadSender; GateRefused; ConfigError, PluginError, FolderError; those of
    :meth:`sotbus.Bus.send`, except NotJoined. Nothing was filed, unless the error has ``outcome_unknown``.
    """
    optional = (("sender", sender, str | None), ("key", options.get("key"), str | None))
    for name, value, kind in (("to", to, str), ("text", text, str), *optional):
        if not isinstance(value, kind):
            raise wrong_type(name, value, kind.__name__ if isinstance(kind, type) else kind)
    fields = read_keywords(options)
    label = clean_script_name(SCRIPT if sender is None else sender)
    client = client_maker(name=None, comm_home=None, config=None, project=None, notify=log.warning)()
    client.folder.check_owner()
    client.session.check_named()
    check_text(text, client.settings.max_text_bytes)
    ts = stamp(client.clock())
    request = SendRequest(to, text, sender=label, **fields)
    try:
        with closing(client):
            return make_sent(Mailer(client).send(request), ts)
    except Refused as error:
        classify(error, request)
        raise
    except NeedsNode as error:
        if handle := handle_for(to, client.entries()):
            error.hint = f"without a node, send to '@{handle}' and pass no key; otherwise {error.hint}"
        raise
