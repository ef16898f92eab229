"""A message's ``sender`` is the same name on every box. Only its ``node`` and ``address`` say whose it is."""

import json
import sys

import pytest

from sotbus.bus.values import parse_message

pytestmark = pytest.mark.slow

READ_AND_REPLY = """\
import json
from sotbus.sync import open_bus
with open_bus() as bus:
    for message in bus.messages(wait_s=0):
        print(json.dumps([message.sender, message.node, message.address]))
        try:
            message.reply("answer")
        except Exception as error:
            print(json.dumps(error.code))
"""


def read_and_reply(reader):
    status, out, errors = reader.command(sys.executable, "-c", READ_AND_REPLY)
    assert status == 0, errors
    return [json.loads(line) for line in out.splitlines()]


def test_sessions_of_one_name_on_three_boxes_are_told_apart_by_node_and_address(federation):
    desk, rig, other = map(federation.site, ("ann.desk", "ann.rig", "bob.gpu"))
    federation.link(desk, rig, same_user=True)
    federation.link(desk, other)
    federation.start()
    reader = desk.agent("reader")
    leads = [site.agent("lead") for site in (desk, rig, other)]
    leads[1].ok("register", "--label", "design")
    for lead in leads:
        lead.ok("send", "reader@ann.desk", "question")
    assert read_and_reply(reader) == [["lead", lead.address.partition("@")[2], lead.address] for lead in leads]
    assert [len(lead.mail()) for lead in leads] == [1, 1, 1]

    leads[2].ok("send", "reader@ann.desk", "question")
    desk.process.end()
    assert read_and_reply(reader)[1:] == ["unavailable"]
    assert leads[0].mail() == []  # the colleague's answer has not gone to the handle of that name


@pytest.mark.parametrize(
    ("stored", "fields", "expected"),
    [
        ("lead", {}, ("lead", "", "")),
        ("lead", {"other_user": "bob.gpu"}, ("lead", "bob.gpu", "")),
        (
            "lead · anon@a.b",
            {"origin": {"kind": "anonymous", "id": "anon", "node": "a.b"}},
            ("lead · anon@a.b", "a.b", ""),
        ),
    ],
)
def test_mail_without_an_attested_sender_has_no_address(stored, fields, expected):
    message = parse_message(json.dumps({"from": stored, "sotbus": fields}).encode(), "")
    assert (message.sender, message.node, message.address) == expected
