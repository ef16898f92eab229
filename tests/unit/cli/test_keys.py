"""``sotbus keys`` and the key file: made once, shown without its secret, refused where others could have had it."""

from __future__ import annotations

import errno
import json
import os
import re
import shlex
import stat
from collections.abc import Callable
from pathlib import Path

import pytest
import zmq
from support.cli.keys import ONE, run
from support.system import refuse

from sotbus.cli.main import main
from sotbus.comm import Box
from sotbus.config import key_file, peers
from sotbus.config.key_file import KeyFileError, KeyPair
from sotbus.config.peers import Peer
from sotbus.wire.kinds import Role

pytestmark = pytest.mark.usefixtures("key_folder")

TWO = "rq:rM>}U?@Lns47E1%kR.o@n%FcmmsL/@{H8]yf7"
HYPHEN = "-" + ONE[1:]

Out = pytest.CaptureFixture[str]


def secret_of(path: Path) -> str:
    found = re.search(r'^secret = "(.{40})"$', path.read_text(), re.MULTILINE)
    assert found
    return found[1]


def test_keys_new_writes_a_matching_pair_to_a_private_file(key_folder: Path, capsys: Out) -> None:
    before = os.umask(0)
    try:
        assert run("new") == 0
    finally:
        os.umask(before)
    path = key_folder / "vm.key"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert stat.S_IMODE(key_folder.stat().st_mode) == 0o700
    assert os.listdir(key_folder) == ["vm.key"]
    pair = key_file.load_key_pair(str(path))
    path.write_bytes(path.read_text().encode("utf-16"))  # as PowerShell saves it
    assert key_file.load_key_pair(str(path)).secret == pair.secret
    assert zmq.curve_public(pair.secret.encode()).decode() == pair.public
    said = capsys.readouterr()
    assert pair.public in said.out
    assert pair.secret not in said.out + said.err


def test_keys_new_never_overwrites_a_key(key_folder: Path, capsys: Out) -> None:
    assert run("new") == 0
    before = (key_folder / "vm.key").read_bytes()
    capsys.readouterr()
    assert run("new") == 1
    assert "already exists; nothing was changed" in capsys.readouterr().err
    assert (key_folder / "vm.key").read_bytes() == before
    (key_folder / "vm.key").unlink()
    (key_folder / "vm.key").symlink_to(key_folder / "nowhere")
    assert run("new") == 1
    assert os.listdir(key_folder) == ["vm.key"]


def test_if_missing_creates_a_key_once(key_folder: Path) -> None:
    assert run("new", "--if-missing") == 0
    before = (key_folder / "vm.key").read_bytes()
    assert (run("new", "--if-missing"), run("new", "--if-missing", "--replace")) == (0, 2)
    assert [path.read_bytes() for path in key_folder.iterdir()] == [before]


def test_trusting_again_leaves_the_file_as_it_is(key_folder: Path) -> None:
    run("trust", "bob.box2", ONE, "--allow", "send")
    run("trust", "cy.box3", TWO)
    before = (key_folder / "vm.peers.toml").stat().st_ino, (key_folder / "vm.peers.toml").read_text()
    assert run("trust", "bob.box2", ONE, "--allow", "send") == 0
    assert ((key_folder / "vm.peers.toml").stat().st_ino, (key_folder / "vm.peers.toml").read_text()) == before


def test_a_box_of_the_same_user_needs_no_user_option(key_folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sotbus.plugin.own_node.own_user", lambda *_: "ann.lee")
    assert run("trust", "ann.lee.desk", ONE, "--same-user") == 0
    assert trusted(key_folder) == (Peer("ann.lee", "desk", ONE, same_user=True),)


def test_show_names_the_options_for_a_box_of_ones_own(key_folder: Path, capsys: Out) -> None:
    run("new")
    line, options = re.search(
        r"^  sotbus keys (.*)\n.*yours, add: (.*)", capsys.readouterr().out, re.MULTILINE
    ).groups()
    assert run(*shlex.split(f"{line} {options}"), host="other") == 0
    [entry] = peers.read(str(key_folder / "other.peers.toml"))
    assert (entry.same_user, entry.hold_s) == (True, 7 * 86_400)


def test_replace_keeps_the_old_key_aside_and_says_where(key_folder: Path, capsys: Out) -> None:
    run("new")
    before = (key_folder / "vm.key").read_bytes()
    capsys.readouterr()
    assert run("new", "--replace") == 0
    [aside] = [path for path in key_folder.iterdir() if path.name != "vm.key"]
    assert re.fullmatch(r"vm\.key\.\d{8}T\d{6}Z\.[0-9a-f]{4}\.old", aside.name)
    assert str(aside) in capsys.readouterr().out
    assert aside.read_bytes() == before
    assert stat.S_IMODE(aside.stat().st_mode) == 0o600
    assert (key_folder / "vm.key").read_bytes() != before


@pytest.mark.parametrize("replace", [False, True])
def test_a_disk_failure_keeps_the_existing_key(
    key_folder: Path, monkeypatch: pytest.MonkeyPatch, capsys: Out, replace: bool
) -> None:
    if replace:
        run("new")
    before = {path.name: path.read_bytes() for path in key_folder.iterdir()} if replace else {}
    monkeypatch.setattr(os, "fsync", refuse(errno.ENOSPC))
    assert run("new", *["--replace"] * replace) == 1
    assert "cannot be written: No space left on device" in capsys.readouterr().err
    assert {path.name: path.read_bytes() for path in key_folder.iterdir()} == before


def test_a_key_goes_where_the_config_says_whatever_the_transport(
    key_folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    key_folder.mkdir(mode=0o700)
    monkeypatch.setenv("HOME", str(tmp_path))
    (key_folder / "vm.toml").write_text('plugins = ["filesystem"]\n[node]\nkey_file = "~/other/node.key"\n')
    assert run("new") == 0
    assert key_file.load_key_pair(f"{tmp_path}/other/node.key")


def test_an_invalid_config_is_reported_before_any_file_is_created(key_folder: Path, capsys: Out) -> None:
    key_folder.mkdir()
    (key_folder / "vm.toml").write_text('[node]\nkey_file = "node.key"\n')
    assert run("new") == 1
    assert "[node] key_file is 'node.key'; expected an absolute path" in capsys.readouterr().err
    assert os.listdir(key_folder) == ["vm.toml"]


def test_repr_and_str_of_a_key_pair_omit_the_secret() -> None:
    pair = KeyPair.new()
    for text in (repr(pair), str(pair), f"{pair}", repr([pair]), repr({"key": pair})):
        assert pair.public in text
        assert pair.secret not in text


def _link(path: Path) -> None:
    path.rename(path.with_name("elsewhere"))
    path.symlink_to(path.with_name("elsewhere"))


def _fifo(path: Path) -> None:
    path.unlink()
    os.mkfifo(path, 0o600)


REFUSED: dict[str, tuple[Callable[[Path], object], str]] = {
    "readable by others": (lambda path: path.chmod(0o640), "has mode 0640, so others may have read it"),
    "a link": (_link, "is a symlink, so it is not used"),
    "a folder that others write": (
        lambda path: path.parent.chmod(0o777),
        "is writable by other users, so the key is not",
    ),
    "a FIFO": (_fifo, "is not a regular file"),
    "missing": (Path.unlink, "does not exist"),
    "cut": (lambda path: path.write_text(path.read_text()[:-10]), "is invalid: expected public"),
    "huge": (lambda path: path.write_text(path.read_text() + "#" * 5000), "limit of 4096 bytes"),
    "not text": (lambda path: path.write_bytes(path.read_bytes() + b"\xff\n"), "is invalid"),
}


@pytest.mark.parametrize(("spoil", "said"), REFUSED.values(), ids=REFUSED)
def test_an_unusable_key_file_is_refused_without_quoting_it(
    key_folder: Path, capsys: Out, spoil: Callable[[Path], object], said: str
) -> None:
    run("new")
    secret = secret_of(key_folder / "vm.key")
    capsys.readouterr()
    spoil(key_folder / "vm.key")
    with pytest.raises(KeyFileError) as caught:
        key_file.load_key_pair(str(key_folder / "vm.key"))
    assert said in str(caught.value)
    assert caught.value.__cause__ is None
    assert run("show") == 1
    output = capsys.readouterr()
    assert secret not in output.out + output.err + str(caught.value) + caught.value.hint
    assert secret[:8] not in output.err


def test_a_key_of_another_user_is_refused(key_folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    run("new")
    own = os.geteuid()
    os.chown(key_folder / "vm.key", 12345, -1) if own == 0 else monkeypatch.setattr(os, "geteuid", lambda: own + 1)
    with pytest.raises(KeyFileError, match=r"belongs to user|is writable by other users"):
        key_file.load_key_pair(str(key_folder / "vm.key"))


def test_replace_turns_a_world_readable_key_into_a_usable_one(key_folder: Path) -> None:
    run("new")
    (key_folder / "vm.key").chmod(0o644)
    assert run("new", "--replace") == 0
    assert key_file.load_key_pair(str(key_folder / "vm.key"))


def test_show_prints_a_working_trust_command(key_folder: Path, capsys: Out) -> None:
    run("new")
    capsys.readouterr()
    assert run("show") == 0
    said = capsys.readouterr()
    public = key_file.load_key_pair(str(key_folder / "vm.key")).public
    assert re.search(r"^node +ann\.vm$", said.out, re.MULTILINE)
    assert f"\npublic key  {public}\n" in said.out
    assert f"\nfingerprint {key_file.fingerprint(public)}\n" in said.out
    assert "links need \"zmq\" in 'extra_plugins'" in said.err
    [line] = [line.strip() for line in said.out.splitlines() if line.startswith("  sotbus keys trust")]
    words = shlex.split(line)
    assert words == ["sotbus", "keys", "trust", "ann.vm", public, "--allow", "send,reply,list", "--no-view"]
    assert run(*words[2:], host="other") == 0
    [entry] = peers.read(str(key_folder / "other.peers.toml"))
    assert entry == Peer("ann", "vm", public, allow=("send", "reply", "list"), view=False)


def test_show_names_the_address_that_others_dial(key_folder: Path, capsys: Out) -> None:
    run("new")
    for listen, address in [
        ("tcp://0.0.0.0:7710", "tcp://vm:7710"),
        ("tcp://*:7711", "tcp://vm:7711"),
        ("tcp://10.0.0.1:7712", "tcp://10.0.0.1:7712"),
    ]:
        (key_folder / "vm.toml").write_text(f'plugins = ["zmq"]\n[plugin.zmq]\nlisten = "{listen}"\n')
        capsys.readouterr()
        assert run("show") == 0
        said = capsys.readouterr()
        assert f" --address {shlex.quote(address)} " in said.out
        assert said.err == ""


NFS = "21 1 254:2 / / rw - ext4 /dev/vda2 rw\n22 21 0:50 / %s rw - nfs filer:/export rw,vers=3\n"


@pytest.mark.parametrize(
    ("topology", "on_nfs", "role"),
    [
        ('hub = "VM"', True, "hub"),
        ('hub = "far"', False, "linked"),
        ('hub = "far"\nfolder = "own"', True, "linked"),
        ('hub = "far"', True, "guest"),
    ],
)
def test_show_includes_this_boxs_role(
    key_folder: Path, capsys: Out, monkeypatch: pytest.MonkeyPatch, topology: str, on_nfs: bool, role: str
) -> None:
    run("new")
    home = key_folder.parent / "comm"  # not there yet
    monkeypatch.setenv("SOT_COMM_HOME", str(home))
    (key_folder / "vm.toml").write_text(f'plugins = ["zmq"]\n[topology]\n{topology}\n')
    mounts = key_folder.parent / "mountinfo"
    mounts.write_text(NFS % (home if on_nfs else "/elsewhere"))
    capsys.readouterr()
    assert main(["keys", "show"], Box("vm", "vm", "0" * 32, None, str(mounts))) == 0
    [(heading, line)] = re.findall(r"(.*)\n  (sotbus keys trust .*)", capsys.readouterr().out)
    assert "your own boxes only" in heading
    assert run(*shlex.split(line)[2:], host="other") == 0
    assert peers.read(str(key_folder / "other.peers.toml"))[0].role == role


def test_show_json_has_everything_but_the_secret(key_folder: Path, capsys: Out) -> None:
    run("new")
    run("trust", "bob.box2", TWO, "--role", "guest")
    capsys.readouterr()
    assert run("show", "--json") == 0
    text = capsys.readouterr().out
    assert secret_of(key_folder / "vm.key") not in text
    told = json.loads(text)
    public = key_file.load_key_pair(str(key_folder / "vm.key")).public
    assert told == {
        "node": "ann.vm",
        "user": "ann",
        "host": "vm",
        "identity": None,
        "public_key": public,
        "fingerprint": key_file.fingerprint(public),
        "key_file": str(key_folder / "vm.key"),
        "peers_file": str(key_folder / "vm.peers.toml"),
        "address": None,
        "listen": None,
        "trust": ["sotbus", "keys", "trust", "ann.vm", public],
        "peers": [
            {"node": "bob.box2", "user": "bob", "host": "box2", "role": "guest", "address": None, "public_key": TWO}
        ],
    }


def trusted(folder: Path) -> tuple[Peer, ...]:
    return peers.read(str(folder / "vm.peers.toml"))


def test_trust_puts_a_peer_into_this_hosts_file(key_folder: Path, capsys: Out) -> None:
    assert run("trust", "bob.box2", ONE) == 0
    assert trusted(key_folder) == (Peer("bob", "box2", ONE, Role.PEER, None),)
    said = capsys.readouterr().out
    assert "trusted     bob.box2 (peer; it connects to this box)" in said
    assert f"fingerprint {key_file.fingerprint(ONE)}" in said


def test_trust_takes_a_role_and_an_address_and_later_changes_only_what_is_named(key_folder: Path) -> None:
    assert run("trust", "bob.box2", ONE, "--role", "hub", "--address", "tcp://box2:7710") == 0
    assert trusted(key_folder) == (Peer("bob", "box2", ONE, Role.HUB, "tcp://box2:7710"),)
    assert run("trust", "bob.BOX2", ONE, "--role", "guest") == 0
    assert trusted(key_folder) == (Peer("bob", "BOX2", ONE, Role.GUEST, "tcp://box2:7710"),)
    assert run("trust", "bob.box2", ONE, "--address", "") == 0
    assert trusted(key_folder) == (Peer("bob", "box2", ONE, Role.GUEST, None),)


def test_trusting_a_linked_box_from_a_non_hub_hints_at_the_other_ends_role(key_folder: Path, capsys: Out) -> None:
    assert run("trust", "bob.box2", ONE, "--role", "linked") == 0
    assert f"hint: {peers.BOTH_LINKED}\n" in capsys.readouterr().err
    (key_folder / "vm.toml").write_text('[topology]\nhub = "vm"\n')
    assert run("trust", "bob.box2", ONE, "--role", "linked") == 0
    assert capsys.readouterr().err == ""


def test_trust_warns_of_an_entry_that_accepts_no_mail_and_its_remedy_works(key_folder, capsys):
    assert run("trust", "bob.box2", ONE) == 0
    remedy = capsys.readouterr().err.partition("sotbus keys ")[2]
    assert run(*remedy.split()) == 0
    assert trusted(key_folder)[0].may("send")
    assert capsys.readouterr().err == ""


def test_trust_sets_and_clears_the_federation_keys(key_folder):
    options = "--nickname b --allow reply,send --targets guard,@api --same-user --no-view --default-route"
    assert run("trust", "bob.box2", ONE, *options.split()) == 0
    assert trusted(key_folder) == (
        Peer("bob", "box2", ONE, Role.PEER, None, "b", ("send", "reply"), ("guard", "@api"), True, False, True),
    )
    assert run("trust", "bob.box2", "--nickname=", "--targets=", "--no-same-user", "--view", "--no-default-route") == 0
    assert trusted(key_folder) == (Peer("bob", "box2", ONE, allow=("send", "reply")),)


def test_a_plus_adds_rights_to_those_of_an_entry(key_folder, capsys):
    assert run("trust", "ann.box2", ONE, "--same-user", "--allow", "+reply") == 0
    for _ in range(2):
        assert run("trust", "ann.box2", "--allow", "+oversee,send") == 0
        assert trusted(key_folder)[0].allow == ("send", "reply", "oversee")
    assert "warning" not in capsys.readouterr().err
    assert run("trust", "ann.box2", "--allow", "send") == 0
    assert trusted(key_folder)[0].allow == ("send",)


@pytest.mark.parametrize("rights", ["send,oversee", "+oversee"])
def test_only_an_own_box_is_granted_the_right_to_oversee(key_folder, capsys, rights):
    assert run("trust", "ann.box2", ONE, "--allow", "send") == 0
    assert run("trust", "ann.box2", "--allow", rights) == 1
    assert "--same-user" in capsys.readouterr().err
    assert trusted(key_folder)[0].allow == ("send",)
    assert run("trust", "ann.box2", "--allow", rights, "--same-user") == 0
    assert trusted(key_folder)[0].allow == ("send", "oversee")
    assert run("trust", "ann.box2", "--no-same-user") == 0
    assert trusted(key_folder)[0].allow == ("send",)


def test_a_key_that_begins_with_a_hyphen_is_not_an_option(key_folder: Path) -> None:
    assert run("trust", "bob.box2", HYPHEN) == 0
    assert trusted(key_folder)[0].public_key == HYPHEN


def test_another_key_for_a_trusted_name_needs_replace(key_folder: Path, capsys: Out) -> None:
    run("trust", "bob.box2", ONE)
    capsys.readouterr()
    assert run("trust", "bob.box2", TWO) == 1
    said = capsys.readouterr().err
    assert "bob.box2 is already trusted with a different key" in said
    assert key_file.fingerprint(ONE) in said
    assert trusted(key_folder)[0].public_key == ONE
    assert run("trust", "bob.box2", TWO, "--replace") == 0
    assert trusted(key_folder)[0].public_key == TWO


def test_a_name_with_several_dots_needs_its_user_once(key_folder: Path, capsys: Out) -> None:
    assert run("trust", "bob.smith.box2", ONE) == 1
    assert "specify the user with --user" in capsys.readouterr().err
    assert run("trust", "bob.smith.box2", ONE, "--user", "bob.smith") == 0
    assert run("trust", "bob.smith.box2", ONE, "--role", "guest") == 0
    assert trusted(key_folder) == (Peer("bob.smith", "box2", ONE, Role.GUEST, None),)


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (("bob.box2", "short"), "invalid public key; expected 40 Z85 characters"),
        (("bob.box2", "#" * 40), "invalid public key"),
        (("bob", ONE), "'bob' is not a valid node name; expected USER.HOST"),
        (
            ("bob.box2", ONE, "--address", "box2:7710"),
            "invalid address 'box2:7710': expected tcp://HOST:PORT",
        ),
        (("ann.vm", ONE), "ann.vm is this node itself"),
        (("ann.VM", ONE), "ann.VM is this node itself"),
        (("carl.box9", TWO), "eve.box3 already has that public key"),
        (("carl.box9", ONE, "--role", "hub"), "only one hub is allowed"),
    ],
)
def test_an_invalid_peer_is_refused_and_nothing_changes(
    key_folder: Path, capsys: Out, words: tuple[str, ...], said: str
) -> None:
    run("trust", "eve.box3", TWO, "--role", "hub")
    before = (key_folder / "vm.peers.toml").read_bytes()
    capsys.readouterr()
    assert run("trust", *words) == 1
    assert said in capsys.readouterr().err
    assert (key_folder / "vm.peers.toml").read_bytes() == before


def test_this_nodes_own_key_cannot_be_a_peers(key_folder: Path, capsys: Out) -> None:
    run("new")
    assert run("trust", "bob.box2", key_file.load_key_pair(str(key_folder / "vm.key")).public) == 1
    assert "that is this node's own public key, not bob.box2's" in capsys.readouterr().err


def test_remove_takes_a_peer_off_the_list(key_folder: Path, capsys: Out) -> None:
    run("trust", "bob.box2", ONE)
    run("trust", "eve.box3", TWO)
    capsys.readouterr()
    assert run("trust", "bob.BOX2", "--remove") == 0
    assert "removed     bob.box2" in capsys.readouterr().out
    assert [peer.name for peer in trusted(key_folder)] == ["eve.box3"]
    assert run("trust", "bob.box2", "--remove") == 1
    assert "bob.box2 is not in" in capsys.readouterr().err


@pytest.mark.parametrize(
    "words",
    [
        ("trust", "bob.box2"),
        ("trust", "bob.box2", ONE, "--remove"),
        ("trust", "bob.box2", "--remove", "--role", "hub"),
        ("trust", "bob.box2", ONE, "--role", "boss"),
        ("trust", "bob.box2", ONE, "--allow", "send,all"),
        ("trust", "bob.box2", ONE, "--allow", "+"),
        ("trust", "bob.box2", ONE, "--allow", "send,+oversee"),
        ("trust", "bob.box2", "--remove", "--no-view"),
        ("trust", "bob.box2", "--nickname", "b"),
        ("show", "--jso"),
    ],
)
def test_a_wrong_command_line_is_usage_and_changes_nothing(key_folder: Path, words: tuple[str, ...]) -> None:
    assert run(*words) == 2
    assert not key_folder.exists()


SPOOL = """
from sotbus.api import Addresses, hookimpl

def check(address):
    if not address.startswith("spool:/"):
        raise ValueError("spool:/FOLDER")

@hookimpl
def sotbus_addresses(host):
    return Addresses("spool", "spool:/FOLDER", check, f"spool:/srv/{host}")
"""


def test_addresses_have_the_scheme_of_a_plugin_that_dials_them(
    key_folder: Path, tmp_path: Path, capsys: Out, monkeypatch: pytest.MonkeyPatch
) -> None:
    info = tmp_path / "site" / "spool-1.0.dist-info"
    info.mkdir(parents=True)
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: spool\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text("[sotbus]\nspool = spool_addresses\n")
    (tmp_path / "site" / "spool_addresses.py").write_text(SPOOL)
    monkeypatch.syspath_prepend(tmp_path / "site")
    key_folder.mkdir(mode=0o700)
    (key_folder / "vm.toml").write_text('plugins = ["filesystem", "spool"]\n')
    assert run("new") == 0
    shown = capsys.readouterr()
    assert " --address spool:/srv/vm " in shown.out
    assert shown.err == ""
    assert run("trust", "bob.box2", ONE, "--address", "spool:/srv/box2") == 0
    assert trusted(key_folder) == (Peer("bob", "box2", ONE, Role.PEER, "spool:/srv/box2"),)
    for address, said in [
        ("spool:srv", "expected spool:/FOLDER"),
        ("nats://hub:4222", "expected spool:/FOLDER (supported by the loaded plugins)"),
        ("tcp://box2:7710", "expected spool:/FOLDER (supported by the loaded plugins)"),
        ("spool:/a b", "expected SCHEME:REST without spaces"),
    ]:
        capsys.readouterr()
        assert run("trust", "bob.box2", ONE, "--address", address) == 1
        assert f"invalid address {address!r}: {said}" in capsys.readouterr().err
    assert trusted(key_folder)[0].address == "spool:/srv/box2"
