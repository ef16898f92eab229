"""Which changes of a session's record make the wake loop rebuild its map of all mailboxes."""

import pytest
from support.instances import U
from support.records import update_record

from sotbus.client.session import record as records
from sotbus.client.session.client import Client
from sotbus.comm import Box, Folder
from sotbus.folder.settings import Settings
from sotbus.node.state import open_mailboxes
from sotbus.plugin.defaults import shared_files
from sotbus.state.filing.unread_limit import UnreadLimit
from sotbus.state.sessions.hand_over import HandOver
from sotbus.state.sessions.reconciler import Reconciler
from sotbus.state.sessions.subagents import Children
from sotbus.state.sessions.successors import Successors
from sotbus.wire.activity import Activity

pytestmark = pytest.mark.quick


def test_the_mail_version_rises_only_when_mailboxes_or_partial_reads_change(instance_node, tmp_path):
    client = Client(Folder(str(tmp_path)), Box.here({}), {}, Settings(), notify=print)
    children = Children(instance_node.instances, instance_node.store, instance_node.clock)
    targets = open_mailboxes(str(tmp_path), instance_node.store, client.settings, UnreadLimit(1, 1))
    hand_over, successors = (
        HandOver(client, targets, children),
        Successors(instance_node.instances, instance_node.store),
    )
    reconciler, record = Reconciler(client, instance_node.instances, children, hand_over, successors), records.Record()

    def rises(**fields):
        before = reconciler.mail_version
        update_record(record, **fields)
        records.write(shared_files, reconciler.records.path("key"), record)
        reconciler.sync("key")
        return reconciler.mail_version > before

    assert rises(instance=U)
    assert not rises(activity=Activity.WORKING, spent=1.0, told={"api": 1})
    assert rises(handles={"/project": "api"})
    assert rises(former="temporary")
    assert rises(services={"ci": ""})
    assert rises(unfinished_reads=1)
