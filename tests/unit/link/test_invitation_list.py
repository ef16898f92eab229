"""Lists of invitations as people make them."""

import textwrap

import pytest

from sotbus.errors import BadRequest
from sotbus.link import invitation, invitation_list
from sotbus.link.facts import Facts

ANN = invitation.write(Facts("ann.lee", "srv1", "1" * 40), "tcp://srv1:7710")
BOB = invitation.write(Facts("bob", "fs", "2" * 40), "")

RELEASED_OUTPUT = f"""\
Send this line to the other person. It contains no secret.
  sotbus link --accept {ANN}
They will see the key fingerprint 4016 8cc1 e871 ea8d 7f5e 84c9 405f e2e5; verify it over another channel.
They will connect to tcp://srv1:7710. If they know this box by another name, invite again with --address.
Then run the line that their 'sotbus link --invite' prints.
"""


def parse(text, encoding="utf-8"):
    return [(listed.node.name, listed.address) for listed in invitation_list.parse("lab.txt", text.encode(encoding))]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
@pytest.mark.parametrize("ending", ["\n", "\r\n", "\r"])
def test_encodings_and_line_endings(encoding, ending):
    text = ending.join([f"{ANN} # René", "", BOB])
    assert parse(text, encoding) == [("ann.lee.srv1", "tcp://srv1:7710"), ("bob.fs", "")]


@pytest.mark.parametrize(
    "text",
    [
        RELEASED_OUTPUT,
        RELEASED_OUTPUT * 2,
        RELEASED_OUTPUT.replace("know this", "know\nthis").replace("e871 ", "e871\n"),
        textwrap.indent(RELEASED_OUTPUT, "> "),
        f"ann@srv1:~$ sotbus link --invite --port 7710\nwarning: a setting is ignored\n{RELEASED_OUTPUT}",
        f"root@srv1:~# sotbus link --invite\n{RELEASED_OUTPUT}",
        f"# {BOB}\n \t\n\ufeff# joined\n{ANN}#Ann",
        f"\x1b[01;31m\x1b[K{ANN}\x1b[m",
        f"```text\n- Ann: `{ANN}`\n```",
        f"{ANN.replace('7710', '7711')}\n{ANN}",
    ],
)
def test_text_around_an_invitation_is_accepted(text):
    assert parse(text) == [("ann.lee.srv1", "tcp://srv1:7710")]


@pytest.mark.parametrize("line", [ANN, f"sotbus link --accept {ANN}"])
def test_an_invitation_that_is_cut_anywhere_is_named(line):
    for cut in range(1, len(line)):
        damaged = [line[:cut], f"{line[:cut]}\n{line[cut:]}"]
        if cut > line.index(ANN):
            damaged.append(line[cut:])
        for text in damaged:
            with pytest.raises(BadRequest, match=r"lab\.txt, line 3\b"):
                parse(f"{BOB}\r\n\r\n{text}\r\n")


@pytest.mark.parametrize(
    "line",
    [
        ANN + BOB,
        f"{ANN} {BOB}",
        ANN[:30] + BOB,
        ANN + RELEASED_OUTPUT,
        f"{ANN} --allow reply",
        ANN.replace("v1,", "v2,", 1),
        ANN.replace(",", ";"),
        ANN.replace("7710", "77100"),
        f"root@srv1:~# sotbus link --accept {ANN}",
        ANN.replace("ann.lee", "ann lee"),
        "v1," * 5000,
    ],
    ids=lambda line: line[:40],
)
def test_other_damage_is_named(line):
    with pytest.raises(BadRequest, match=r"line 2\b"):
        parse(f"{BOB}\n{line}\n")


def test_a_file_that_is_no_list_is_refused(tmp_path):
    (tmp_path / "empty").write_text("# nobody yet\n")
    (tmp_path / "huge").write_text(BOB + "\n" * invitation_list.MAX_BYTES)
    (tmp_path / "binary").write_bytes(bytes(range(256)) * 50)
    for name in ("empty", "huge", "binary", "missing", ""):
        with pytest.raises(BadRequest, match="nothing was changed"):
            invitation_list.read(str(tmp_path / name))
