"""Text from the other box, text for its shell, and edits of the config."""

import shlex
from functools import partial

import pytest
import tomli
from support.cli.keys import ONE
from support.config_files import load_config
from support.paths import ROOT

from sotbus.admin.link import invitation, selection, ssh
from sotbus.admin.link.facts import LinkFacts
from sotbus.admin.link.side import Side
from sotbus.config import config_edit, editing
from sotbus.config.peers import Peer
from sotbus.errors import BadRequest, SotbusError

BOX = LinkFacts("a.b", "desk", ONE, peers=(Peer("bob", "lab", "1" * 40, allow=("send",), targets=("guard",)),))
LINE = invitation.write(BOX, "tcp://desk:7710")


def test_an_invitation_needs_no_quotes_and_has_only_name_key_and_address():
    assert shlex.quote(LINE) == LINE
    assert invitation.read(LINE) == (1, LinkFacts("a.b", "desk", ONE), "tcp://desk:7710", "zmq")
    assert LINE.startswith("v1,a.b,desk,tcp://desk:7710,")


@pytest.mark.parametrize("address", ["", "mq:desk", "mq://a,b/#c?d='e'&f=<%41>|+"])
def test_an_invitation_over_a_plugin_has_any_address_and_may_be_wrapped_anywhere(address):
    line = invitation.write(BOX, address, "mq-v1")
    assert shlex.quote(line) == line
    for cut in range(1, len(line) + 1):
        assert invitation.read(f"{line[:cut]}\n> {line[cut:]}") == (1, LinkFacts("a.b", "desk", ONE), address, "mq-v1")


@pytest.mark.parametrize(
    "text",
    [
        *(LINE[:length] for length in (0, 10, -8, -1)),
        f"{LINE},forward",
        invitation.write(BOX, "mq:a\x1b[2J", "mq"),
        invitation.write(BOX, "mq:a", "../mq"),
        f"{LINE}\n{invitation.write(BOX, 'mq:a', 'mq')[:16]}",
        LINE.replace("v1", "v2", 1),
        LINE.replace("a.b", "a\x1b[2J"),
        LINE.replace(",desk,", ",../desk,"),
        *(LINE.replace("tcp://desk:7710", one) for one in ("ipc:///x", "tcp://*:1", "tcp://a:0", "tcp://a;b:1")),
    ],
)
def test_an_invalid_invitation_is_refused(text):
    with pytest.raises(BadRequest):
        invitation.read(text)


@pytest.mark.parametrize(
    "text",
    [
        *(
            f"{LINE[:at]}{gap}{LINE[at:]}"
            for at in (1, 18, 50)
            for gap in ("\n", "\r\n  ", "\n> ", " \\\n", "\u200b", "\xa0")
        ),
        *(
            f"{before}{LINE}{after}"
            for before, after in ("<>", "''", '""', "``", "()", "**", "\u201c\u201d", "\u2018\u2019")
        ),
        *(LINE + end for end in (".", ",", "!", ".\u201d\n")),
        f"$ sotbus link \u2014accept {LINE}",
        f"{LINE[:50]}-\n{LINE[50:]}",
        LINE.replace("v1", "V1", 1),
        LINE.replace("tcp://desk:7710", "<tcp://desk:7710>"),
        LINE.replace("tcp://desk:7710", "<tcp://desk:7710|desk:7710>"),
    ],
)
def test_a_pasted_invitation_is_read_without_its_decoration(text):
    assert invitation.read(text) == invitation.read(LINE)


@pytest.mark.parametrize("node", ["GPU.example.org", "a@gpu.example.org", "me@big", "big", "ann.tpu", "tpu"])
def test_unlink_takes_the_names_by_which_a_peer_is_reached(node):
    peers = [Peer("a", "gpu", ONE, address="tcp://gpu.example.org:7710"), Peer("a", "lab", "1" * 40)]
    known = {"a.gpu": ["me@big", ""]}, {"a.gpu": "ann.tpu"}
    assert selection.select(peers, node, *known) == peers[0]
    with pytest.raises(BadRequest, match="not linked"):
        selection.select(peers, "gpu.elsewhere.org", *known)


def test_facts_survive_the_connection():
    assert Side(lambda _: BOX.to_json(), "desk", []).facts == BOX


@pytest.mark.parametrize(
    "answer",
    [
        None,
        {},
        *(
            BOX.to_json() | wrong
            for wrong in (
                {"user": "$(id)"},
                {"host": 7},
                {"public_key": "short"},
                {"hub": "a b"},
                {"listen": "tcp://*:99999"},
                {"can_file": "yes"},
                {"peers": '[peers."x.y"]\nrole = "boss"'},
            )
        ),
    ],
)
def test_invalid_facts_are_refused(answer):
    with pytest.raises(SotbusError, match="invalid response"):
        Side(lambda _: answer, "desk", [])


def test_the_other_box_cannot_name_an_address_that_was_not_offered():
    side = Side(lambda name, *_: BOX.to_json() if name == "facts" else "tcp://elsewhere:1", "desk", [])
    assert side.reach(["tcp://gpu:7710"], "token") == ""


@pytest.mark.parametrize("command", ["'open", "'a\nb'"])
def test_a_remote_command_that_cannot_be_quoted_is_refused(command):
    with pytest.raises(BadRequest, match="--remote-command"), ssh.connect("gpu.invalid", command):
        pass


@pytest.mark.parametrize("destination", ["", "-oProxyCommand=false", "a b", "a\nb"])
def test_a_destination_is_never_an_option(destination):
    with pytest.raises(BadRequest), ssh.connect(destination):
        pass


@pytest.mark.parametrize(
    "text",
    [
        "",
        (ROOT / "conf/reference.toml").read_text(),
        'plugins = ["filesystem"]  # mine\n[plugin.filesystem]\n',
        'plugins = ["zmq"]\n[topology]\nhub = "gpu"  # mine\n[plugin.zmq]\nheartbeat_s = 1\n',
        "[topology]\n# about the next table\n[node]\nautostart = true\n",
    ],
    ids=["empty", "reference", "own plugins", "own hub", "comment"],
)
def test_removing_what_a_link_added_restores_the_settings_and_keeps_comments(tmp_path, text):
    (path := tmp_path / "vm.toml").write_text(text)
    edit = partial(editing.edit, load_config(path))
    added = edit(partial(config_edit.add, "gpu", "tcp://*:7710"))
    linked = load_config(path)
    assert "zmq" in linked.plugins
    assert (linked.hub, linked.plugin_tables["zmq"]["listen"]) == ("gpu", "tcp://*:7710")
    assert edit(partial(config_edit.add, "gpu", "tcp://*:7710")) == []
    edit(partial(config_edit.remove, added))
    assert tomli.loads(restored := path.read_text()) == {
        key: value for key, value in tomli.loads(text).items() if key != "topology" or value
    }
    assert restored.count("#") == text.count("#")
