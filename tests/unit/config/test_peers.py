"""The peers file: what may stand in it, what is said of what may not, and what is kept when it is changed."""

from __future__ import annotations

import errno
import os
import random
import stat
import threading
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.system import refuse
from zmq.utils import z85

from sotbus.config import peers, peers_edit
from sotbus.config.peers import Peer, clash
from sotbus.errors import BadRequest, ConfigError
from sotbus.plugin.defaults import shared_files
from sotbus.wire.kinds import Role

ONE = "Yne@$w-vo<fVvi]a<NY6T1ed:M$fCG*[IaLV{hID"
TWO = "rq:rM>}U?@Lns47E1%kR.o@n%FcmmsL/@{H8]yf7"
"""The two example keys of ZeroMQ's own manual (zmq_curve(7))."""

FILE = f"""\
# who this box talks to
[peers."ann.labhost"]
public_key = "{ONE}"   # from her letter
role = "hub"
address = "tcp://labhost:7710"

# the laptop
[peers."bob.smith.box2"]
user = "bob.smith"
public_key = "{TWO}"
"""


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "sotbus" / "vm.peers.toml"


def written(path: Path, text: str) -> str:
    path.parent.mkdir(exist_ok=True)
    path.write_text(text)
    return str(path)


def test_each_host_has_its_own_file_even_in_a_shared_home() -> None:
    assert peers.peers_file("/home/u/.config/sotbus", "vm") == "/home/u/.config/sotbus/vm.peers.toml"
    assert peers.peers_file("/c", "a/b") == "/c/a_b.peers.toml"


def test_peers_are_read_in_the_files_order(path: Path) -> None:
    assert peers.read(written(path, FILE)) == (
        Peer("ann", "labhost", ONE, Role.HUB, "tcp://labhost:7710"),
        Peer("bob.smith", "box2", TWO, Role.PEER, None),
    )


@pytest.mark.parametrize("text", ["", "# nobody yet\n", "[peers]\n"])
def test_an_empty_or_missing_file_has_no_peers(path: Path, text: str) -> None:
    assert peers.read(str(path)) == ()
    assert peers.read(written(path, text)) == ()


def test_an_address_that_no_plugin_dials_is_named_with_its_line(path: Path) -> None:
    text = written(path, FILE)
    with pytest.raises(ConfigError) as caught:
        peers.read(text, lambda peer: f"has no plugin for {peer.address}")
    said = """[peers."ann.labhost"] has no plugin for tcp://labhost:7710"""
    assert str(caught.value) == f"{path}:5: {said}"


def test_names_match_in_full_and_ignore_the_hosts_case() -> None:
    peer = Peer("Ann.Smith", "Lab-Host", ONE)
    assert peer.name == "Ann.Smith.Lab-Host"
    assert peer.is_called("Ann.Smith.lab-HOST")
    for other in ("ann.Smith.Lab-Host", "Ann.Smith.Lab-Host2", "Ann.Smith", "Ann.Smith.", "Smith.Lab-Host", ""):
        assert not peer.is_called(other), other


@pytest.mark.parametrize(
    ("name", "user", "parts"),
    [
        ("ann.labhost", None, ("ann", "labhost")),
        ("ann.smith.labhost", "ann.smith", ("ann.smith", "labhost")),
        ("ann.lab.example", "ann", ("ann", "lab.example")),
    ],
)
def test_a_name_has_a_user_and_a_host(name: str, user: str | None, parts: tuple[str, str]) -> None:
    assert peers.split_node_name(name, user) == parts


@pytest.mark.parametrize(
    ("name", "user", "said"),
    [
        ("ann.lab.example", None, "'ann.lab.example' has more than one dot, so its user part is ambiguous"),
        ("ann.lab.example", "lab", "the user of 'ann.lab.example' is 'lab'; expected a prefix of the name"),
        ("ann.labhost", "", "is ''; expected a prefix"),
        (
            "labhost",
            None,
            "'labhost' is not a valid node name; expected USER.HOST, with characters from A-Za-z0-9_-",
        ),
        ("ann..labhost", "ann", "not a valid node name"),
        ("änn.labhost", None, "not a valid node name"),
        ("a." + "h" * 254, None, "not a valid node name"),
    ],
)
def test_an_invalid_or_ambiguous_name_is_rejected(name: str, user: str | None, said: str) -> None:
    with pytest.raises(BadRequest) as caught:
        peers.split_node_name(name, user)
    assert said in str(caught.value)


@settings(deadline=None)
@given(st.binary(min_size=32, max_size=32))
def test_any_key_that_libzmq_encodes_is_valid(key: bytes) -> None:
    assert peers.is_public_key(z85.encode(key).decode("ascii"))


@settings(deadline=None)
@given(st.text(alphabet=peers.Z85, min_size=5, max_size=5))
def test_five_characters_are_a_key_part_exactly_when_they_fit_four_bytes(part: str) -> None:
    number = 0
    for character in part:
        number = 85 * number + peers.Z85.index(character)
    assert peers.is_public_key(part + "0" * 35) == (number <= 0xFFFFFFFF)


GOOD_ADDRESSES = ["tcp://labhost:7710", "spool:/srv/spool", "nats+tls://a:1/b?c=d", "x:" + "y" * 1022]
BAD_ADDRESSES = [
    "", "labhost", "tcp:", ":7710", "1x:y", "Tcp://a:1", "t_p://a:1", "é:x", "x:" + "y" * 1023,
    "tcp://a b:1", 'tcp://a"b:1', "tcp://a\\b:1", "tcp://a\n:1", "tcp://a\u2028:1", "tcp://a\x85:1",
]  # fmt: skip


@pytest.mark.parametrize("address", GOOD_ADDRESSES)
def test_an_address_has_a_scheme(address: str) -> None:
    assert peers.is_address(address)


@pytest.mark.parametrize("address", BAD_ADDRESSES)
def test_an_address_without_a_scheme_or_with_unsafe_characters_is_invalid(address: str) -> None:
    assert not peers.is_address(address)


WRONG = [
    ("[pers]\n", 1, "unknown top-level table or key 'pers'; expected only [peers.\"USER.HOST\"] tables"),
    ("peers = 3\n", 1, 'peers is 3; expected a table for each peer, [peers."USER.HOST"]'),
    ("\n[peers.ann.labhost]\npublic_key = 'x'\n", 2, '[peers."ann"] contains nested tables; quote the whole name'),
    ('[peers]\n"ann.labhost" = 3\n', 2, '[peers."ann.labhost"] must be a table, not a single value'),
    ('[peers."ann.labhost"]\nrole = "hub"\n', 1, "is missing the key 'public_key'; expected 40 Z85 characters"),
    (f'[peers."ann.labhost"]\npublickey = "{ONE}"\n', 2, "has no key 'publickey'; did you mean 'public_key'?"),
    ('[peers."ann.labhost"]\npublic_key = 7\n', 2, "public_key is invalid (value not shown); expected a quoted string"),
    (
        '[peers."ann.labhost"]\npublic_key = "short"\n',
        2,
        "public_key is invalid (value not shown); expected 40",
    ),
    (f'[peers."ann.labhost"]\npublic_key = "{ONE}"\nrole = "boss"\n', 3, "role is 'boss'; expected one of hub, linked"),
    (f'[peers."ann.labhost"]\npublic_key = "{ONE}"\nrole = true\n', 3, "role is True; expected a quoted string"),
    (
        f'[peers."ann.labhost"]\npublic_key = "{ONE}"\naddress = "lab"\n',
        3,
        "address is 'lab'; expected SCHEME:REST",
    ),
    (f'[peers."ann.a.b"]\npublic_key = "{ONE}"\n', 1, 'its user part is ambiguous; add user = "..."'),
    (f'[peers."ann.a.b"]\nuser = "bob"\npublic_key = "{ONE}"\n', 2, "the user of 'ann.a.b' is 'bob'"),
    (f'[peers."ann"]\npublic_key = "{ONE}"\n', 1, "'ann' is not a valid node name; expected USER.HOST"),
    (f'[peers.x."y z"]\npublic_key = "{ONE}"\n', 1, "contains nested tables; quote the whole name"),
    (
        f'[peers."ann.box"]\npublic_key = "{ONE}"\n[peers."ann.BOX"]\npublic_key = "{TWO}"\n',
        3,
        '[peers."ann.BOX"] duplicates [peers."ann.box"]; host names are case-insensitive',
    ),
    (
        f'[peers."ann.box"]\npublic_key = "{ONE}"\n[peers."bob.box"]\npublic_key = "{ONE}"\n',
        4,
        '[peers."bob.box"] has the same public key as [peers."ann.box"]',
    ),
    (
        f'[peers."a.b"]\npublic_key = "{ONE}"\nrole="hub"\n[peers."c.d"]\npublic_key = "{TWO}"\nrole="hub"\n',
        6,
        '[peers."c.d"] and [peers."a.b"] both have the role hub; only one hub is allowed',
    ),
    ('[peers."ann.labhost"\n', 1, "invalid TOML: "),
]


@pytest.mark.parametrize(("text", "line", "said"), WRONG, ids=[said[:40] for _, _, said in WRONG])
def test_an_error_names_file_and_line_and_invalidates_the_whole_file(
    path: Path, text: str, line: int, said: str
) -> None:
    with pytest.raises(ConfigError) as caught:
        peers.read(written(path, text))
    where, _, what = str(caught.value).partition(": ")
    assert said in what
    assert where == (f"{path}:{line}" if "TOML" not in said else where)
    assert where.startswith(str(path))


def test_every_problem_is_reported_in_line_order(path: Path) -> None:
    text = f'[peers."a.b"]\nrole = "x"\npublic_key = "{ONE}"\nfoo = 1\n[other]\n'
    _, problems = peers.validate("f", text.encode())
    assert [problem.line for problem in problems] == [2, 4, 5]
    assert str(problems[0]) == "f:2: [peers.\"a.b\"] role is 'x'; expected one of hub, linked, guest, peer"


def test_a_wrong_key_is_not_repeated_in_the_error(path: Path) -> None:
    secret = "D:)Q[IlAW!ahhC2ac:9*A}h:p?([4%wOTJ%JR%cs"
    for value in (f'"{secret}!"', f'["{secret}"]'):
        with pytest.raises(ConfigError) as caught:
            peers.read(written(path, f'[peers."ann.labhost"]\npublic_key = {value}\n'))
        assert secret not in str(caught.value)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_a_file_with_a_byte_order_mark_is_read_and_edited_without_loss(path: Path, encoding: str) -> None:
    original = f'\ufeff# Zoë\r\n[peers."ann.labhost"]\r\npublic_key = "{ONE}"\r\n'.encode(encoding)
    written(path, "")
    path.write_bytes(original)
    peers_edit.put(shared_files, str(path), Peer("bob", "desk", TWO))
    assert [peer.name for peer in peers.read(str(path))] == ["ann.labhost", "bob.desk"]
    peers_edit.remove(shared_files, str(path), "bob.desk")
    assert path.read_bytes() == original


def test_windows_1252_is_reported_with_its_line(path: Path) -> None:
    written(path, "")
    path.write_bytes("# one\n# Zoë\n".encode("cp1252"))
    with pytest.raises(ConfigError, match=r"vm\.peers\.toml:2: .*not valid UTF-8.*Windows-1252"):
        peers.read(str(path))


@pytest.mark.parametrize(
    ("line", "named"),
    [
        ("role = \u201cpeer\u201d", "U.201C, left double quotation mark"),
        ('role = "peer\u201d', "U.201D, right double quotation mark"),
        ("role = \u201epeer\u201c", "U.201E"),
        ('role\xa0= "peer"', "U.00A0, no-break space"),
        ('role = "peer\u200b"', "U.200B, zero width space"),
        ('allow = ["a\u2013b"]', "U.2013, en dash"),
        ("role = \u22121", "U.2212, minus sign"),
        ('role \uff1d "peer"', "U.FF1D"),
    ],
)
def test_a_character_that_only_looks_like_ascii_is_named(path: Path, line: str, named: str) -> None:
    written(path, f'[peers."ann.labhost"]\npublic_key = "{ONE}"\n{line}\n')
    with pytest.raises(ConfigError, match=f":3: .*{named}"):
        peers.read(str(path))


@pytest.mark.parametrize("mode", [0o620, 0o602])
def test_a_file_that_others_may_write_is_refused(path: Path, mode: int) -> None:
    written(path, FILE)
    path.chmod(mode)
    with pytest.raises(ConfigError, match="writable by other users, who could add trusted peers"):
        peers.read(str(path))
    path.chmod(0o644)
    assert len(peers.read(str(path))) == 2


def test_a_folder_at_the_files_path_is_an_error(path: Path) -> None:
    path.mkdir(parents=True)
    with pytest.raises(ConfigError, match=r"cannot be read|not a regular file"):
        peers.read(str(path))


PEERS = (
    Peer("ann", "labhost", ONE, Role.HUB, "tcp://labhost:7710"),
    Peer("bob.smith", "box2.example", TWO, Role.GUEST),
)


def test_a_written_file_round_trips_with_mode_0600_in_a_0700_folder(path: Path) -> None:
    before = os.umask(0)
    try:
        for peer in PEERS:
            peers_edit.put(shared_files, str(path), peer)
    finally:
        os.umask(before)
    assert peers.read(str(path)) == PEERS
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert stat.S_IMODE(path.parent.stat().st_mode) == 0o700
    assert sorted(os.listdir(path.parent)) == [path.name, f"{path.name}.lock"]


def test_an_invalid_peer_is_not_written(path: Path) -> None:
    written(path, FILE)
    with pytest.raises(ConfigError, match="has the same public key as"):
        peers_edit.put(shared_files, str(path), Peer("x", "y", ONE))
    with pytest.raises(ConfigError):
        peers_edit.put(shared_files, str(path), Peer('a"', "b", "0" * 40))
    assert path.read_text() == FILE


def test_a_new_peer_is_put_at_the_end_and_the_rest_stays_as_it_is(path: Path) -> None:
    third = "0" * 40
    assert peers_edit.put(shared_files, written(path, FILE), Peer("c", "box3", third)) is None
    assert path.read_text() == FILE + f'\n[peers."c.box3"]\nuser = "c"\npublic_key = "{third}"\nrole = "peer"\n'


def test_a_changed_peer_takes_the_place_of_the_old_one_and_comments_stay(path: Path) -> None:
    new = Peer("ann", "labhost", "0" * 40, Role.PEER)
    assert peers_edit.put(shared_files, written(path, FILE), new) == PEERS[0]
    assert peers.read(str(path))[0] == new
    text = path.read_text()
    assert text.startswith('# who this box talks to\n[peers."ann.labhost"]\n')
    assert "# from her letter" in text
    assert "\n# the laptop\n[peers." in text
    assert ONE not in text


@pytest.mark.parametrize("name", ["ann.labhost", "ann.LABHOST"])
def test_a_removed_peer_is_gone_and_comments_stay(path: Path, name: str) -> None:
    assert peers_edit.remove(shared_files, written(path, FILE), name) == PEERS[0]
    assert [peer.name for peer in peers.read(str(path))] == ["bob.smith.box2"]
    assert path.read_text() == "# who this box talks to\n\n" + FILE[FILE.index("# the laptop") :]
    assert peers_edit.remove(shared_files, str(path), "ann.labhost") is None


INLINE = f'peers."ann.labhost" = {{ public_key = "{ONE}" }}\npeers."bob.box" = {{ public_key = "{TWO}" }}\n'
DOTTED = f'[peers]\n"ann.labhost".public_key = "{ONE}"\n"bob.box".public_key = "{TWO}"\n"ann.labhost".role = "hub"\n'


@pytest.mark.parametrize("text", [INLINE, DOTTED, FILE.rstrip("\n").replace("bob.smith.box2", "bob.smith.box")])
@pytest.mark.parametrize("host", ["labhost", "LabHost"])
def test_a_file_in_any_toml_layout_is_edited_correctly(path: Path, text: str, host: str) -> None:
    other = peers.read(written(path, text))[1]
    new = Peer("ann", host, "0" * 40, Role.HUB, "tcp://[::1]:1")
    peers_edit.put(shared_files, str(path), new)
    assert set(peers.read(str(path))) == {new, other}
    third = Peer("c", "box3", "1" * 40)
    peers_edit.put(shared_files, str(path), third)
    assert set(peers.read(str(path))) == {new, other, third}
    peers_edit.remove(shared_files, str(path), "ann.labhost")
    assert set(peers.read(str(path))) == {other, third}


@pytest.mark.parametrize("odd", ["\x85", "\u2028", "\u2029"])
def test_comments_stay_whatever_characters_are_in_them(path: Path, odd: str) -> None:
    text = FILE.replace("who this box talks to", f"who{odd}this box{odd}talks to").replace(
        "her letter", f"her{odd}letter"
    )
    new = Peer("bob.smith", "box2", "0" * 40)
    peers_edit.put(shared_files, written(path, text), new)
    assert path.read_text().startswith(text[: text.index('[peers."bob')])
    assert peers.read(str(path)) == (PEERS[0], new)
    peers_edit.remove(shared_files, str(path), "bob.smith.box2")
    assert path.read_text() == text[: text.index('[peers."bob')]


@pytest.mark.parametrize("text", ["", INLINE, DOTTED, FILE, FILE.replace("\n", "\r\n"), "peers = {}\n"])
def test_any_series_of_edits_keeps_the_other_peers_and_every_comment_line(path, text):
    draw = random.Random(1)
    expected = {peer.name: peer for peer in peers.read(written(path, f"# first\n{text}# last\n"))}
    for number in range(25):
        user, host = draw.choice([("ann", "labhost"), ("bob", "box"), ("bob.smith", "box2")])
        peer = Peer(user, host, f"0#{number:038}", Role.PEER, draw.choice([None, "tcp://h:1"]))
        if draw.random() < 0.5:
            assert peers_edit.remove(shared_files, str(path), peer.name) == expected.pop(peer.name, None)
        else:
            assert peers_edit.put(shared_files, str(path), peer) == expected.get(peer.name)
            expected[peer.name] = peer
        assert set(peers.read(str(path))) == set(expected.values())
        assert {"# first", "# last"} <= set(path.read_text().splitlines())


def test_an_invalid_file_is_not_changed(path: Path) -> None:
    written(path, f"{FILE}[other]\n")
    with pytest.raises(ConfigError, match="unknown top-level table or key 'other'"):
        peers_edit.put(shared_files, str(path), Peer("c", "box3", "0" * 40))
    assert path.read_text() == f"{FILE}[other]\n"


def test_a_link_to_the_file_stays_a_link(path: Path, tmp_path: Path) -> None:
    kept = tmp_path / "dotfiles"
    kept.mkdir()
    (kept / "peers.toml").write_text(FILE)
    path.parent.mkdir()
    path.symlink_to(kept / "peers.toml")
    peers_edit.remove(shared_files, str(path), "ann.labhost")
    assert path.is_symlink()
    assert len(peers.read(str(path))) == 1


def test_a_disk_that_fails_leaves_the_old_file(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    written(path, FILE)
    monkeypatch.setattr(os, "fsync", refuse(errno.EIO))
    with pytest.raises(ConfigError, match=r"cannot be written: Input/output error; nothing was changed"):
        peers_edit.put(shared_files, str(path), Peer("c", "box3", "0" * 40))
    assert path.read_text() == FILE
    assert sorted(os.listdir(path.parent)) == [path.name, f"{path.name}.lock"]


def test_concurrent_edits_both_add_their_peer(path: Path) -> None:
    def add(number: int) -> None:
        peers_edit.put(shared_files, str(path), Peer("u", f"box{number}", f"{number:040}"))

    threads = [threading.Thread(target=add, args=(number,)) for number in range(12)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert {peer.host for peer in peers.read(str(path))} == {f"box{number}" for number in range(12)}


def test_an_edit_times_out_waiting_for_the_lock(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    written(path, FILE)
    monkeypatch.setattr(peers_edit, "LOCK_WAIT_S", 0.05)
    with (
        peers_edit._locked(shared_files, str(path)),
        pytest.raises(ConfigError, match="locked by another process for more than 0\\.05s"),
    ):
        peers_edit.remove(shared_files, str(path), "ann.labhost")
    assert path.read_text() == FILE


@pytest.mark.parametrize(
    ("role", "called", "words"),
    [
        ("hub", "linked", ""),
        ("linked", "hub", ""),
        ("peer", "peer", ""),
        ("linked", "", ""),
        ("linked", "a role of another release", ""),
        ("linked", "linked", "both nodes give each other the role linked: "),
        ("hub", "hub", "both nodes give each other the role hub; "),
        ("guest", "linked", "the peer has the role guest here, but gives this node the role linked; "),
    ],
)
def test_incompatible_roles_are_explained(role: str, called: str, words: str) -> None:
    said = clash(role, called)
    assert said.startswith(words)
    assert bool(said) == bool(words)


ENTRY = f'[peers."ann.labhost"]\npublic_key = "{ONE}"\n'
SECOND = f'[peers."bob.box"]\npublic_key = "{TWO}"\n'


def test_an_entry_with_every_key_is_written_and_read_back(path):
    peer = Peer("ann", "lab", ONE, Role.HUB, None, "lab", ("send", "relayed"), ("guard", "@a"), True, False, True)
    peers_edit.put(shared_files, str(path), peer)
    assert peers.read(str(path)) == (peer,)
    assert (peer.is_federated, peer.in_view, peer.may("send"), peer.may("list")) == (True, False, True, False)


@pytest.mark.parametrize(
    ("text", "line", "said"),
    [
        (f'{ENTRY}nickname = "a.b"\n', 3, "characters from A-Za-z0-9_-"),
        (f'{ENTRY}nickname = ""\n', 3, "characters from A-Za-z0-9_-"),
        (f'{ENTRY}allow = "send"\n', 3, "a list of any of"),
        (f'{ENTRY}allow = ["send", "admin"]\n', 3, "a list of any of"),
        (f"{ENTRY}allow = [[1]]\n", 3, "a list of any of"),
        (f'{ENTRY}allow = []\ntargets = ["svc:guard"]\n', 4, "a list of service names"),
        (f'{ENTRY}allow = []\ntargets = ["@guard@lab"]\n', 4, "a list of service names"),
        (f'{ENTRY}targets = ["guard"]\n', 3, "no effect without allow"),
        (f"{ENTRY}default_route = true\n", 3, "no effect without allow"),
        (f'{ENTRY}same_user = "yes"\n', 3, "true or false"),
        (f"{ENTRY}view = 0\n", 3, "true or false"),
        (f'{ENTRY}nickname = "x"\n{SECOND}nickname = "X"\n', 6, "has the same nickname as"),
        (
            f"{ENTRY}allow = []\ndefault_route = true\n{SECOND}allow = []\ndefault_route = true\n",
            8,
            "one default route",
        ),
    ],
)
def test_an_invalid_right_or_route_rejects_the_whole_file_with_its_line(path, text, line, said):
    with pytest.raises(ConfigError, match=f"^{path}:{line}: .*{said}"):
        peers.read(written(path, text))
