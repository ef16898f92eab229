"""A receipt's reading of the recipient's cursor."""

from contextlib import closing
from pathlib import Path

import pytest
from support.address_node import AddressNode

from sotbus.comm import Box


@pytest.mark.parametrize(("count", "state"), [(2, "shown"), (3, "unknown")])
def test_a_cursor_may_count_lines_that_were_appended_without_the_node(tmp_path, count, state):
    with closing(AddressNode(str(tmp_path), Box.here({}))) as node:
        node.register(session := "00000000-0000-4000-8000-000000000001")
        entry = node.receipts.index.find(node.send("", session).message_id)
        folder = node.receipts.index.clients[entry.kind].folder
        with open(folder.inbox(entry.mailbox), "a") as inbox:
            inbox.write('{"from":"a","to":"b","repo":"r","msg":"plain","ts":"2027-01-05T00:00:00Z"}\n')
        Path(folder.cursor(entry.mailbox)).write_text(f"{count}\n")
        assert node.receipts.of(entry)[-1].state == state
