"""Invitations in the lists and mails that people make."""

import textwrap

import pytest

from sotbus.admin.link import invitation, invitation_list
from sotbus.admin.link.facts import LinkFacts
from sotbus.errors import BadRequest

ANN = invitation.write(LinkFacts("ann.lee", "srv1", "1" * 40), "tcp://srv1:7710")
BOB = invitation.write(LinkFacts("bob", "fs", "2" * 40), "")

ANN_FOUND = ("ann.lee.srv1", "tcp://srv1:7710")

RELEASED_OUTPUT = f"""\
Send this line to the other person. It contains no secret.
  sotbus link --accept {ANN}
They will see the key fingerprint 4016 8cc1 e871 ea8d 7f5e 84c9 405f e2e5; verify it over another channel.
They will connect to tcp://srv1:7710. If they know this box by another name, invite again with --address.
Then run the line that their 'sotbus link --invite' prints.
"""


def parse(text, encoding="utf-8"):
    return [(listed.node.name, listed.address) for listed in invitation_list.parse("lab.txt", text.encode(encoding))]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("ending", ["\n", "\r\n", "\r"])
def test_encodings_and_line_endings(encoding, ending):
    text = ending.join([f"{ANN} # René", "", BOB])
    assert parse(text, encoding) == [("ann.lee.srv1", "tcp://srv1:7710"), ("bob.fs", "")]


def test_windows_1252_is_reported_with_its_line():
    with pytest.raises(BadRequest, match=r"lab\.txt: line 2 .*Windows-1252"):
        parse(f"{BOB}\n{ANN} # René", "cp1252")


@pytest.mark.parametrize(
    "text",
    [
        RELEASED_OUTPUT,
        RELEASED_OUTPUT * 2,
        RELEASED_OUTPUT.replace("know this", "know\nthis").replace("e871 ", "e871\n"),
        textwrap.indent(RELEASED_OUTPUT, "> "),
        f"ann@srv1:~$ sotbus link --invite --port 7710\nwarning: a setting is ignored\n{RELEASED_OUTPUT}",
        f"root@srv1:~# sotbus link --invite\n{RELEASED_OUTPUT}",
        f"#\n{ANN}",
        f"# Ann:\n#\n{ANN}",
        f"Bob <3 | lab\n{ANN}\n> quoted",
        f"{ANN[:75]}=\r\n{ANN[75:]}",
        f"# {BOB}\n \t\n\ufeff# joined\n{ANN}#Ann",
        f"\x1b[01;31m\x1b[K{ANN}\x1b[m",
        f"```text\n- Ann: `{ANN}`\n```",
        f"{ANN.replace('7710', '7711')}\n{ANN}",
    ],
)
def test_text_around_an_invitation_is_accepted(text):
    assert parse(text) == [("ann.lee.srv1", "tcp://srv1:7710")]


def mail(text, width, quote="", *, splits_words=True):
    """Wrap and quote a text as a mail program does."""
    rules = {"break_long_words": splits_words, "break_on_hyphens": False}
    lines = [part for line in text.splitlines() for part in textwrap.wrap(line, width, **rules) or [""]]
    return "".join(f"{quote}{line}\r\n" for line in lines)


def accept(text, own_key=""):
    _, node, address, _ = invitation.read(text, own_key)
    return [(node.name, address)]


@pytest.mark.parametrize("read", [parse, accept])
@pytest.mark.parametrize("quote", ["", "> ", ">>\xa0", "| "])
@pytest.mark.parametrize("splits_words", [True, False])
@pytest.mark.parametrize(
    "text",
    [
        f"Hi all,\n\n{RELEASED_OUTPUT}\n-- \nAnn Lee <ann@example.org> | Room #4",
        f"Ann:\n{ANN}\nBest regards\nAnn",
        f"here it is: sotbus\xa0link\xa0--accept\xa0{ANN} and thanks",
        f"{ANN}\nann",
        f"Mine is not v2, so use: {ANN}",
        f"{ANN}Best regards",
        f"{ANN}\nOn Monday, Ann wrote:\n{ANN}\nAnn",
        f"It is v1, on srv1,srv2 and so on, tcp://srv1:7710. Run 'sotbus link --accept' with this.\n{ANN}\nBye",
    ],
    ids=range(8),
)
def test_an_invitation_is_found_in_a_mail(read, quote, splits_words, text):
    for width in range(60, 80):
        assert read(mail(text, width, quote, splits_words=splits_words)) == [ANN_FOUND]


def test_an_invitation_may_be_wrapped_anywhere_and_is_known_by_its_first_line():
    for cut in range(1, len(ANN)):
        found = invitation.find(f"{BOB}\n\n{ANN[:cut]}\n{ANN[cut:]}\n{BOB}", "")
        assert [(listed.line, listed.node.name) for listed in found] == [(5, "bob.fs"), (3, ANN_FOUND[0])]


@pytest.mark.parametrize("line", [f"# {ANN}", f"#{ANN}", f"# left in May:  sotbus link --accept {ANN}"])
def test_an_invitation_in_a_comment_is_left_out(line):
    assert parse(f"{line}\n{BOB}") == [("bob.fs", "")]
    with pytest.raises(BadRequest, match="has no invitation"):
        invitation.read(line)


def test_the_rest_of_a_wrapped_comment_is_named():
    with pytest.raises(BadRequest, match=r"line 2\b"):
        parse(f"# {ANN[:60]}\n{ANN[60:]}\n{BOB}")


@pytest.mark.parametrize("after", ["", BOB, f"sotbus link --accept {BOB}", RELEASED_OUTPUT, "Bob", "Best regards\nAl"])
def test_a_truncated_invitation_is_named_and_never_completed_by_what_follows(after):
    for cut in range(len("v1,a"), len(ANN)):
        with pytest.raises(BadRequest, match=r"lab\.txt, line 3\b"):
            parse(f"{BOB}\r\n\r\n{ANN[:cut]}\r\n{after}\r\n")


@pytest.mark.parametrize(
    "line",
    [
        *(ANN[cut:] for cut in (1, 10, 20, -64, -32)),
        ANN[:30] + BOB,
        f"{ANN[:60]}\n# {ANN[60:]}",
        ANN.replace("v1,", "v2,", 1),
        ANN.replace(",", ";"),
        ANN.replace("7710", "77100"),
        f"{ANN}a",
        "v1," * 5000,
    ],
    ids=lambda line: line[:40],
)
def test_other_damage_is_named(line):
    with pytest.raises(BadRequest, match=r"line 2\b"):
        parse(f"{BOB}\n{line}\n")


def test_accept_takes_the_other_persons_invitation_from_a_reply():
    for end in ("", "\n> Bob"):
        assert accept(f"{ANN}\nBob wrote:\n> {BOB}{end}", own_key="2" * 40) == [ANN_FOUND]


def test_accept_refuses_several_invitations():
    with pytest.raises(BadRequest, match="line 1, line 2"):
        accept(f"{BOB}\n{ANN}\nBye")


def test_a_file_that_is_no_list_is_refused(tmp_path):
    (tmp_path / "empty").write_text("# nobody yet\n")
    (tmp_path / "huge").write_text(BOB + "\n" * invitation_list.MAX_BYTES)
    (tmp_path / "binary").write_bytes(bytes(range(256)) * 50)
    for name in ("empty", "huge", "binary", "missing", ""):
        with pytest.raises(BadRequest, match="nothing was changed"):
            invitation_list.read(str(tmp_path / name))
