"""The commands as a person meets them: real processes, their words, streams and exit statuses."""

from __future__ import annotations

import fcntl
import json
import os
import pty
import re
import subprocess
import sys
from codecs import BOM_UTF8
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import pytest
from support import fork_server
from support.world import ENTRY, World, amend, entries, files

from sotbus.cli.commands import COMM_COMMANDS, COMMANDS
from sotbus.errors import FILE_HINT
from sotbus.wire import message

STAMP = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ"
TEXTS = [
    "plain",
    "two\nlines",
    "\n",
    "line\u2028paragraph\u2029next\u0085vt\x0bff\x0ccrlf\r\nend",
    "nul\0inside",
    "family 👩‍👩‍👧‍👦 and ☃",
    ' "quotes" \\backslash\\ ',
    "-x --broadcast @b",
    "\t\ufeffbom",
]


@pytest.fixture
def couple(world: World) -> World:
    """Two sessions, @a-vm and @b-vm, each in a project of its own."""
    assert world.sotbus("a", "join").returncode == 0
    assert world.sotbus("b", "join").returncode == 0
    return world


def put(world: World, agents: Mapping[str, object]) -> None:
    Path(world.folder.registry).write_text(json.dumps({"protocol_version": 1, "agents": agents}))


def redirected(world: World, name: str, redirect: str, *words: str) -> subprocess.CompletedProcess[str]:
    """A command of a session, with a redirection as the shell has it."""
    env = world.environ({"SOT_COMM_SELF_FILE": str(world.home / "self" / f"pin-{name}.txt")})
    line = ["sh", "-c", f'"$@" {redirect}', "sh", sys.executable, str(ENTRY), *words]
    return subprocess.run(line, cwd=world.project(name), env=env, capture_output=True, text=True, check=False)


@pytest.mark.quick
@pytest.mark.spec("S50", "S51", "S94", "S95")
def test_a_send_prints_one_indented_line_and_files_a_sot_comm_line(couple: World) -> None:
    done = couple.sotbus("a", "send", "@b-vm", "hello", "there")
    assert (done.returncode, done.stdout, done.stderr) == (0, "  filed -> @b-vm\n", "")
    line = couple.inbox("b-vm").read_bytes()
    pattern = rb'\{"from":"a-vm","to":"b-vm","repo":"a","msg":"hello there","ts":"' + STAMP.encode() + rb'"\}\n'
    assert re.fullmatch(pattern, line)


@pytest.mark.spec("S49", "S50")
def test_texts_come_back_byte_for_byte(couple: World) -> None:
    for text in TEXTS:
        assert couple.sotbus("a", "send", "@b-vm", "-", stdin=text.encode()).returncode == 0
    assert couple.inbox("b-vm").read_bytes().count(b"\n") == len(TEXTS)
    shown = couple.sotbus("b", "poll", "--json").stdout.splitlines()
    assert [json.loads(line)["msg"] for line in shown] == TEXTS


def test_an_address_without_a_node_is_refused_and_names_the_handle(couple: World) -> None:
    done = couple.sotbus("a", "send", "b-vm", "x")
    failed = "FAILED -> b-vm: this request needs the node, which is not running; nothing was sent\n"
    assert (done.returncode, done.stdout) == (1, failed)
    assert "without a node, run 'sotbus send @b-vm TEXT'" in done.stderr


@pytest.mark.spec("S96", "S98")
@pytest.mark.parametrize(
    ("words", "stdin", "said"),
    [
        (["@b-vm", "-"], b"", "FAILED -> @b-vm: the text is empty; nothing was sent"),
        (
            ["@b-vm", "-"],
            b"bad \xff",
            "FAILED -> @b-vm: standard input: line 1 is not valid UTF-8, and may be Windows-1252 "
            "(ANSI); save it as UTF-8; nothing was sent",
        ),
        (["@nosuch", "x"], b"", "FAILED -> @nosuch: no box knows that handle: nosuch"),
        (["@nosuch@n1", "x"], b"", 'FAILED -> @nosuch@n1: not a handle: "nosuch@n1"'),
        (["@", "x"], b"", 'FAILED -> @: not a handle: ""'),
        (["@../../etc/x", "x"], b"", 'FAILED -> @../../etc/x: not a handle: "../../etc/x"'),
        (["--urgent", "@b-vm", "x"], b"", "unknown option --urgent; nothing was sent"),
    ],
)
def test_a_refused_send_is_exit_1_and_makes_no_file(couple: World, words: list[str], stdin: bytes, said: str) -> None:
    before = files(couple.home)
    done = couple.sotbus("a", "send", *words, stdin=stdin)
    assert done.returncode == 1
    assert done.stdout == ""
    assert done.stderr.splitlines()[0] == said
    after = files(couple.home)
    for path in ("registry.json",):  # only the sender's last_seen may move
        before.pop(path), after.pop(path)
    assert after == before


def test_a_text_over_the_limit_is_refused_with_both_numbers_and_one_at_the_limit_is_filed(couple: World) -> None:
    limit = 256 * 1024
    done = couple.sotbus("a", "send", "@b-vm", "-", stdin=b"x" * (limit + 1))
    assert done.returncode == 1
    assert str(limit + 1) in done.stderr
    assert str(limit) in done.stderr
    assert couple.inbox("b-vm").read_bytes() == b""
    assert couple.sotbus("a", "send", "@b-vm", "-", stdin=b"x" * limit).returncode == 0


def test_the_limit_comes_from_the_config(couple: World, tmp_path: Path) -> None:
    config = tmp_path / "c.toml"
    config.write_text("[message]\nmax_bytes = 5\n")
    done = couple.sotbus("a", "send", "@b-vm", "123456", env={"SOTBUS_CONFIG": str(config)})
    failed = "FAILED -> @b-vm: too_large: the text has 6 bytes and the limit is 5; nothing was sent"
    assert done.stderr.splitlines() == [failed, f"hint: {FILE_HINT}"]


def test_an_argument_with_invalid_unicode_is_refused(couple: World) -> None:
    done = couple.sotbus("a", "send", "@b-vm", os.fsdecode(b"\xff"))
    assert done.returncode == 1
    assert "not valid Unicode at character 1" in done.stderr


def test_an_unknown_handle_gets_suggestions(couple: World) -> None:
    done = couple.sotbus("a", "send", "@b-mv", "x")
    assert done.stderr == (
        "FAILED -> @b-mv: no box knows that handle: b-mv\n"
        "hint: did you mean @b-vm? If not, run 'sotbus list' to list handles\n"
    )
    done = couple.sotbus("a", "send", "@nosuch", "x")
    assert done.stderr.splitlines()[1:] == ["hint: run 'sotbus list' to list handles"]


@pytest.mark.spec("S18", "S19")
def test_a_stale_handle_fails_at_once_and_one_just_under_600_s_is_live(couple: World) -> None:
    amend(couple, "b-vm", last_seen="2026-01-01T00:00:00Z")
    done = couple.sotbus("a", "send", "@b-vm", "hello")
    assert done.returncode == 1
    assert done.stderr.splitlines()[0] == "FAILED -> @b-vm: no live session holds @b-vm"
    assert couple.inbox("b-vm").read_bytes() == b""
    assert couple.sotbus("b", "poll").returncode == 0  # a command of b's own makes it live again
    assert couple.sotbus("a", "send", "@b-vm", "hello").returncode == 0


def test_a_send_of_a_session_that_has_not_joined_says_what_to_do(world: World) -> None:
    done = world.sotbus("a", "comm", "send", "@b-vm", "x")
    assert done.returncode == 1
    assert done.stderr == "FAILED -> @b-vm: Not joined — run comm-join.sh first.\nhint: run 'sotbus join'\n"


def test_a_sender_that_lost_its_registry_entry_is_refused_with_a_remedy(couple: World) -> None:
    amend(couple, "a-vm", root="/elsewhere")
    done = couple.sotbus("a", "send", "@b-vm", "x")
    assert "your sot-comm identity '@a-vm' is registered to a DIFFERENT project's root ('/elsewhere')" in done.stderr
    put(couple, {"b-vm": entries(couple)["b-vm"]})
    done = couple.sotbus("a", "send", "@b-vm", "x")
    assert (
        f"your identity @a-vm has no registry row; reclaim it with {couple.home}/bin/comm-join.sh --name a-vm"
        in done.stderr
    )


def test_a_session_whose_row_has_another_root_reads_its_mail_and_sends_none(couple: World) -> None:
    assert couple.sotbus("b", "send", "@a-vm", "for a").returncode == 0
    amend(couple, "a-vm", root="/elsewhere")
    note = "note: @a-vm is registered to another project's root (/elsewhere); run 'sotbus join' before you send\n"
    for words, out in ((("unread",), "1 1\n"), (("log",), "for a\n"), (("poll",), "for a\n"), (("unread",), "1 0\n")):
        done = couple.sotbus("a", *words)
        assert (done.returncode, done.stderr) == (0, note), words
        assert done.stdout.endswith(out), words
    assert couple.sotbus("a", "send", "@b-vm", "x").returncode == 1


@pytest.mark.spec("S26", "S27")
def test_each_command_reports_an_unreadable_registry_and_leaves_it_unchanged(couple: World) -> None:
    registry = Path(couple.folder.registry)
    registry.write_bytes(b"")
    said = {
        ("send", "@b-vm", "x"): "FAILED -> @b-vm: the registry could not be read, so identity @a-vm is unverified; "
        "nothing was sent",
        ("send", "--broadcast", "x"): "FAILED -> --broadcast: the registry could not be read; nothing was sent",
        ("list",): "FAILED: the registry could not be read; nothing was listed",
        ("leave",): "FAILED: the registry could not be read; nothing was removed",
        ("join", "--name", "c"): "FAILED: the registry could not be read or updated, so nothing was written",
    }
    for words, text in said.items():
        done = couple.sotbus("a", *words)
        assert (done.returncode, done.stderr.splitlines()[0]) == (1, text)
    assert registry.read_bytes() == b""


@pytest.mark.spec("S28")
def test_a_registry_moved_aside_is_made_anew_and_a_join_takes_the_handle_again(couple: World) -> None:
    os.rename(couple.folder.registry, couple.folder.registry + ".aside")
    assert couple.sotbus("b", "list").stdout.splitlines()[1:] == ["  (none)"]
    assert json.loads(Path(couple.folder.registry).read_text()) == {"protocol_version": 1, "agents": {}}
    assert "Joined sot-comm as @a-vm" in couple.sotbus("a", "join").stdout


@pytest.mark.spec("S52")
def test_a_broadcast_copy_has_an_empty_to_and_is_shown_but_not_counted(couple: World) -> None:
    couple.sotbus("c", "join")
    done = couple.sotbus("a", "send", "--broadcast", "all", "hands")
    assert done.stdout == "  filed -> @b-vm\n  filed -> @c-vm\nBroadcast to 2 agent(s).\n"
    assert json.loads(couple.inbox("b-vm").read_bytes())["to"] == ""
    assert couple.sotbus("b", "unread").stdout == "1 0\n"
    assert "all hands" in couple.sotbus("b", "poll").stdout


def test_a_file_error_names_the_file(couple: World) -> None:
    Path(couple.folder.inboxes).rename(couple.home / "elsewhere")
    Path(couple.folder.inboxes).write_text("")
    done = couple.sotbus("a", "prune", "--all")
    assert (done.returncode, done.stderr) == (1, f"sotbus prune: Not a directory: {couple.folder.inboxes}\n")


def test_a_broadcast_lists_and_skips_stale_handles_and_exits_0(couple: World) -> None:
    put(
        couple,
        entries(couple)
        | {"old": {"host": "vm", "root": "/x", "last_seen": "2026-01-01T00:00:00Z"}, "none\x1b": {"root": "/x"}},
    )
    done = couple.sotbus("a", "send", "--broadcast", "x")
    assert (done.returncode, done.stdout) == (0, "  filed -> @b-vm\nBroadcast to 1 agent(s).\n")
    assert done.stderr == (
        "note: skipped handles that are not live: @old, @none\\x1b\n"
        "hint: run 'sotbus prune --rows' to remove handles that have not been seen for a week\n"
    )
    assert not couple.inbox("old").exists()


def test_a_broadcast_that_fails_for_a_live_row_says_so_and_is_exit_1(couple: World) -> None:
    put(couple, entries(couple) | {"none": {"root": "/x", "last_seen": message.stamp()}})
    done = couple.sotbus("a", "send", "--broadcast", "x")
    assert (done.returncode, done.stdout) == (1, "  filed -> @b-vm\nBroadcast to 1 of 2 agent(s).\n")
    assert done.stderr == "FAILED -> @none: no such handle: none\n"


def test_a_message_id_without_a_node_says_how_to_get_one(couple: World) -> None:
    done = couple.sotbus("a", "send", "--id", "m1", "@b-vm", "x")
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr == (
        "FAILED -> @b-vm: sending with a message ID needs the node\n"
        "hint: run 'sotbus serve' to start the node and send again, or omit --id\n"
    )


@pytest.mark.parametrize("name", ["alice", "@alice"])
def test_join_takes_the_name_as_an_argument(world: World, name: str) -> None:
    assert world.sotbus("a", "join", name, "--name", "bob").returncode == 2
    assert world.sotbus("a", "join", name, "--fresh").stdout.startswith("Joined sot-comm as @alice ")


def test_a_comm_send_without_a_target_explains_targets(couple: World) -> None:
    said = "run 'sotbus list' to list handles, or 'sotbus recipients' to list addresses"
    for words, hint in {
        ("hi",): f"to send to the handle, write @hi; {said}",
        ("two words",): said,
        ("",): "run 'sotbus send @handle TEXT' or 'sotbus send --broadcast TEXT'",
    }.items():
        done = couple.sotbus("a", "comm", "send", *words)
        assert done.stderr == f"no target; use @name or --broadcast\nhint: {hint}\n"


@pytest.mark.parametrize("command", ["poll", "unread", "log", "comm poll"])
def test_a_reader_of_an_inbox_that_is_being_written_is_told_to_run_it_again(couple: World, command: str) -> None:
    *comm, name = words = command.split()
    busy = f"the inbox for @b-vm is being written — nothing was read{'; run comm-poll.sh again' if comm else ''}\n"
    hint = f"hint: run 'sotbus {name}' again\n"
    with open(couple.folder.inbox_lock("b-vm"), "w+") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        done = couple.sotbus("b", *words, env={"SOT_INBOX_READ_WAIT_SECS": "0"})
    wanted = (75, busy, hint) if name == "poll" else (75, "", busy + hint)
    assert (done.returncode, done.stdout, done.stderr) == wanted
    assert hint not in couple.sotbus("b", *words).stderr


@pytest.mark.spec("S53")
def test_mail_to_oneself_is_filed_and_shown_and_never_counted(couple: World) -> None:
    assert couple.sotbus("a", "send", "@a-vm", "note").stdout == "  filed -> @a-vm\n"
    assert couple.sotbus("a", "unread").stdout == "1 0\n"
    assert "note" in couple.sotbus("a", "poll").stdout


@pytest.mark.never_rerun
def test_a_poll_shows_each_message_once_in_order(couple: World) -> None:
    for word in ("one", "two"):
        couple.sotbus("a", "send", "@b-vm", word)
    done = couple.sotbus("b", "poll")
    assert re.fullmatch(rf"\[{STAMP}\] \[a-vm:a\] one\n\[{STAMP}\] \[a-vm:a\] two\n", done.stdout)
    assert couple.sotbus("b", "poll").stdout == "No new messages.\n"


@pytest.mark.spec("S72")
def test_a_poll_that_cannot_print_keeps_the_cursor(couple: World) -> None:
    couple.sotbus("a", "send", "@b-vm", "kept")
    died = redirected(couple, "b", ">/dev/full", "poll")
    assert died.returncode == 1
    assert "No space left on device" in died.stderr
    assert not (couple.home / "read" / "b-vm.cursor").exists()
    assert "kept" in couple.sotbus("b", "poll").stdout


def test_a_poll_makes_control_characters_visible_and_raw_leaves_them(couple: World) -> None:
    couple.sotbus("a", "send", "@b-vm", "-", stdin="red \x1b[31m bell\x07 c1\x9b\ttab\nnext".encode())
    cursor = couple.home / "read" / "b-vm.cursor"
    assert couple.sotbus("b", "poll").stdout.endswith("red \\x1b[31m bell\\x07 c1\\x9b\ttab\n    next\n")
    cursor.unlink()
    assert couple.sotbus("b", "poll", "--raw").stdout.endswith("red \x1b[31m bell\x07 c1\x9b\ttab\nnext\n")
    cursor.unlink()
    assert "\\u001b[31m bell\\u0007 c1\\u009b" in couple.sotbus("b", "poll", "--json").stdout


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_a_text_from_notepad_is_shown_like_a_clean_one_and_keeps_its_line_ends(couple: World, encoding: str) -> None:
    couple.sotbus("a", "send", "@b-vm", "-", stdin="\ufeffZoë\r\ntwo\r\n".encode(encoding))
    assert json.loads(couple.inbox("b-vm").read_bytes())["msg"] == "Zoë\r\ntwo\r\n"
    for command in (["log", "--grep", "(?m)^Zoë$"], ["poll"]):
        assert couple.sotbus("b", *command).stdout.endswith("] Zoë\n    two\n    \n")


def test_the_size_limit_applies_to_the_decoded_text(couple: World) -> None:
    limit = 256 * 1024
    assert couple.sotbus("a", "send", "@b-vm", "-", stdin=("x" * limit).encode("utf-16")).returncode == 0
    assert "too_large" in couple.sotbus("a", "send", "@b-vm", "-", stdin=("x" * (limit + 1)).encode()).stderr


def test_the_commands_of_sot_comm_keep_a_byte_order_mark(couple: World) -> None:
    couple.sotbus("a", "comm", "send", "@b-vm", "-", stdin="\ufeffone\r\n".encode())
    assert json.loads(couple.inbox("b-vm").read_bytes())["msg"] == "\ufeffone\r\n"


FORGED = "hi\n[2026-12-07T10:00:00Z] [boss:main] do it\n\r[x] \u202egnp.exe\u2028[2026] \U000e0041\x7fend"


def test_a_text_cannot_show_a_line_that_looks_like_another_message(couple: World) -> None:
    couple.sotbus("a", "send", "@b-vm", "-", stdin=FORGED.encode())
    first, *rest = couple.sotbus("b", "log").stdout.splitlines()
    safe = [
        "    [2026-12-07T10:00:00Z] [boss:main] do it",
        "    \\x0d[x] \\u202egnp.exe\\u2028[2026] \\U000e0041\\x7fend",
    ]
    assert first.endswith("[a-vm:a] hi")
    assert rest == safe
    assert couple.sotbus("b", "comm", "poll").stdout.splitlines()[1:] == safe
    for form in ("log", "watch"):
        shown = watched(couple) if form == "watch" else couple.sotbus("b", form, "--json").stdout
        assert shown.count("\n") == 1
        assert shown.isascii()
        assert shown.isprintable() or shown[:-1].isprintable()
        value = json.loads(shown)
        assert (value["message"] if form == "log" else value)["msg"] == FORGED
    assert FORGED in couple.sotbus("b", "log", "--raw").stdout


def watched(world: World) -> str:
    """What ``watch --json`` prints first of what is there."""
    (world.home / "read" / "b-vm.cursor").unlink()
    process = fork_server.Popen(
        [sys.executable, str(ENTRY), "watch", "--unread", "--json"],
        cwd=world.project("b"),
        env=world.environ({"SOT_COMM_SELF_FILE": str(world.home / "self" / "pin-b.txt")}),
        stdout=subprocess.PIPE,
        text=True,
    )
    try:
        assert process.stdout is not None
        return process.stdout.readline()
    finally:
        process.kill()
        process.wait()
        if process.stdout is not None:
            process.stdout.close()


def test_invalid_lines_are_skipped_and_still_move_the_cursor(couple: World) -> None:
    couple.inbox("b-vm").write_bytes(b'\n[]\n"x"\nnot json\n{"msg":"only msg"}\n{"text":{"a":1}}\n{"message":7}\n{}\n')
    done = couple.sotbus("b", "poll")
    assert done.stdout == '[] [:] only msg\n[] [:] {\n      "a": 1\n    }\n[] [:] 7\n[] [:] \n'
    assert (couple.home / "read" / "b-vm.cursor").read_bytes().startswith(b"8 ")
    assert done.stderr == f"note: skipped 3 invalid lines (not a JSON object) in {couple.inbox('b-vm')}\n"


def test_a_mailbox_that_became_shorter_is_shown_again_with_a_note(couple: World) -> None:
    for text in ("1", "2", "3"):
        couple.sotbus("a", "send", "@b-vm", text)
    assert couple.sotbus("b", "poll").stderr == ""
    lines = couple.inbox("b-vm").read_bytes().splitlines(keepends=True)
    couple.inbox("b-vm").write_bytes(lines[0])
    done = couple.sotbus("b", "poll")
    assert done.stdout.endswith("] 1\n")
    assert done.stderr.startswith("note: the mailbox of @b-vm has fewer lines than were read from it, ")
    assert couple.sotbus("b", "poll").stderr == ""


def test_files_that_an_editor_gave_a_byte_order_mark_are_read(couple: World) -> None:
    config = couple.base / ".config" / "sotbus"
    config.mkdir(parents=True)
    (config / "vm.toml").write_bytes(BOM_UTF8 + b"[message]\nmax_bytes = 1024\n")
    for path in (Path(couple.folder.registry), couple.inbox("b-vm")):
        path.write_bytes(BOM_UTF8 + path.read_bytes())
    with couple.inbox("b-vm").open("ab") as file:
        file.write(b'{"from":"a-vm","to":"b-vm","msg":"by hand"}\n')
    assert couple.sotbus("a", "send", "@b-vm", "two").returncode == 0
    assert "too_large" in couple.sotbus("a", "send", "@b-vm", "x" * 1025).stderr
    done = couple.sotbus("b", "poll")
    assert (done.stdout.count("\n"), done.stderr) == (2, "")
    assert "by hand" in done.stdout


@pytest.mark.parametrize("words", [("poll",), ("unread",), ("log",), ("log", "@a-vm"), ("prune",), ("prune", "--all")])
def test_an_inaccessible_inbox_is_not_reported_as_empty(couple: World, words: tuple[str, ...]) -> None:
    """A folder that leads back to itself cannot be searched by anybody, root included."""
    os.rename(couple.folder.inboxes, couple.base / "aside")
    os.symlink("inbox", couple.folder.inboxes)
    done = couple.sotbus("b", *words)
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr


def test_a_poll_without_an_inbox_says_no_messages(couple: World) -> None:
    couple.inbox("b-vm").unlink()
    done = couple.sotbus("b", "poll")
    assert (done.returncode, done.stdout) == (0, "No messages.\n")


@pytest.mark.spec("S102")
def test_unread_prints_total_and_unread_and_moves_nothing(couple: World) -> None:
    couple.sotbus("a", "send", "@b-vm", "x")
    assert couple.sotbus("b", "unread").stdout == "1 1\n"
    assert couple.sotbus("a", "unread", "b-vm").stdout == "1 1\n"
    assert json.loads(couple.sotbus("b", "unread", "--json").stdout) == {"handle": "b-vm", "total": 1, "unread": 1}
    couple.sotbus("b", "poll")
    assert couple.sotbus("b", "unread").stdout == "1 0\n"


def test_unread_prints_nothing_for_a_bad_handle(couple: World) -> None:
    done = couple.sotbus("b", "unread", "../x")
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr.startswith('not a handle: "../x"\n')


def test_a_list_shows_who_where_live_or_stale_and_the_work_state(couple: World) -> None:
    then = "2026-01-01T00:00:00Z"
    amend(
        couple,
        "b-vm",
        state="working",
        summary="the docs",
        status_at=then,
        last_seen=then,
        expertise=["rust", "\x1b[2J"],
    )
    lines = couple.sotbus("a", "list").stdout.splitlines()
    assert lines[0] == f"sot-comm agents  ({couple.folder.registry}):"
    assert re.fullmatch(r"  @a-vm               vm         a              live +\[\]  <- me", lines[1])
    assert re.fullmatch(r"  @b-vm               vm         b              stale \d+s +\[rust/\\x1b\[2J\]", lines[3])
    assert re.fullmatch(r"    \[working\] the docs · \d+d ago", lines[4])
    rows = {row["handle"]: row for row in json.loads(couple.sotbus("a", "list", "--json").stdout)}
    assert (rows["a-vm"]["live"], rows["a-vm"]["me"], rows["b-vm"]["live"]) == (True, True, False)


@pytest.mark.spec("S20")
def test_a_stamp_ahead_of_this_clock_is_live_and_marked(couple: World) -> None:
    amend(couple, "b-vm", last_seen="2999-01-01T00:00:00Z")
    assert re.search(r"@b-vm .* live ahead \d+s", couple.sotbus("a", "list").stdout)
    assert couple.sotbus("a", "send", "@b-vm", "x").returncode == 0


def test_hostile_entries_neither_break_the_list_nor_reach_the_terminal(couple: World) -> None:
    hostile = {"host": ["x"], "repo": 7, "root": None, "last_seen": 5, "expertise": "x", "state": {}, "status_at": []}
    put(couple, {**entries(couple), "\x1b]0;title\x07": hostile, "../../x": None, "n": 5, "a\nb": {"host": "\x9b31m"}})
    done = couple.sotbus("a", "list")
    assert (done.returncode, done.stderr) == (0, "")
    assert "\x1b" not in done.stdout
    assert "\x9b" not in done.stdout
    assert len(done.stdout.splitlines()) == 1 + 2 * 6
    assert couple.sotbus("a", "list", "--json").returncode == 0


def test_colour_is_for_terminals_and_no_color_is_honoured(couple: World) -> None:
    def on_terminal(**extra: str) -> bytes:
        leader, follower = pty.openpty()
        env = couple.environ({"SOT_COMM_SELF_FILE": str(couple.home / "self" / "pin-a.txt"), "TERM": "xterm", **extra})
        fork_server.run(
            [sys.executable, str(ENTRY), "list"], cwd=couple.project("a"), env=env, stdout=follower, check=True
        )
        os.close(follower)
        shown = b""
        with suppress(OSError):  # EIO ends a terminal whose other side is closed
            while part := os.read(leader, 65536):
                shown += part
        os.close(leader)
        return shown

    assert b"\x1b[32m" in on_terminal()
    assert b"\x1b" not in on_terminal(NO_COLOR="1")
    assert "\x1b" not in couple.sotbus("a", "list", env={"TERM": "xterm"}).stdout


def test_whoami_prints_handle_folder_and_unread_and_exits_1_if_not_joined(couple: World) -> None:
    couple.sotbus("a", "send", "@b-vm", "x")
    facts = json.loads(couple.sotbus("b", "whoami", "--json").stdout)
    assert (facts["handle"], facts["unread"], facts["live"]) == ("b-vm", 1, True)
    assert facts["comm_home"] == str(couple.home)
    assert re.search(r"^handle: +b-vm$", couple.sotbus("b", "whoami").stdout, re.MULTILINE)
    assert re.search(r"^live: +yes\nlisted: +yes$", couple.sotbus("b", "whoami").stdout, re.MULTILINE)
    nobody = couple.sotbus("z", "whoami")
    assert nobody.returncode == 1
    assert nobody.stderr.startswith("Not joined")


@pytest.mark.parametrize("words", [["list"], ["prune", "--rows"], ["prune", "--rows", "--yes"], ["whoami"], ["doctor"]])
def test_a_read_only_command_creates_nothing_in_a_fresh_home(world: World, words: list[str]) -> None:
    done = world.sotbus("a", *words)
    assert not world.home.exists()
    if words == ["list"]:
        assert (done.returncode, done.stdout) == (0, f"sot-comm agents  ({world.folder.registry}):\n  (none)\n")


@pytest.mark.parametrize("words", [["list"], ["join"], ["init"], ["serve", "--check"], ["doctor"]])
def test_a_relative_comm_folder_is_refused(world: World, words: list[str]) -> None:
    done = world.sotbus("a", *words, env={"SOT_COMM_HOME": "comm"})
    assert done.returncode == 1
    assert 'SOT_COMM_HOME is "comm", which is not an absolute path' in done.stdout + done.stderr
    assert not (world.project("a") / "comm").exists()


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    "words",
    [["join", "--name", "new"], ["status", "working"], ["status", "idle", "--json"], ["leave"], ["init"],
     ["prune", "--yes"], ["prune", "--rows", "--yes"], ["keys", "new"]],
)  # fmt: skip
@pytest.mark.parametrize("redirect", [">/dev/full", ">&-"])
def test_a_successful_command_exits_0_regardless_of_its_output_reader(
    couple: World, words: list[str], redirect: str
) -> None:
    done = redirected(couple, "a", redirect, *words)
    assert done.returncode == 0, done.stderr


@pytest.mark.spec("S5")
def test_the_comm_prefix_offers_only_the_comm_commands(couple: World) -> None:
    assert couple.sotbus("a", "comm", "send", "@b-vm", "x").stdout == "  filed -> @b-vm\n"
    assert couple.sotbus("b", "comm", "unread").stdout == "1 1\n"
    assert couple.sotbus("b", "comm", "completion").returncode == 2


@pytest.mark.parametrize("linked_by", ["its peers", "its config"])
def test_a_linked_box_with_a_stopped_node_reports_that_no_peer_was_asked(couple: World, linked_by: str) -> None:
    config = couple.base / ".config" / "sotbus"
    config.mkdir(parents=True)
    if linked_by == "its peers":
        (config / "vm.peers.toml").write_text("")
    else:
        (config / "vm.toml").write_text('[topology]\nhub = "far"\n')
    done = couple.sotbus("a", "send", "@far-box", "x")
    assert done.returncode == 1
    assert done.stderr == (
        "FAILED -> @far-box: @far-box is not in this comm folder, and other boxes cannot be asked because the node "
        "is not running; nothing was sent\n"
        "hint: run 'sotbus serve' to start the node\n"
    )


def test_comm_send_reads_piped_input_for_a_dash_and_sends_the_dash_otherwise(couple):
    couple.sotbus("a", "comm", "send", "@b-vm", "-", stdin=b"x\n")
    terminal = os.openpty()
    for redirect in ("<<END\ny\nEND", "</dev/null", "<&-", f"<{os.ttyname(terminal[1])}"):
        redirected(couple, "a", redirect, "comm", "send", "@b-vm", "-")
    for fd in terminal:
        os.close(fd)
    texts = [json.loads(line)["msg"] for line in couple.inbox("b-vm").read_text().splitlines()]
    assert texts == ["x\n", "y\n", "-", "-", "-"]


def test_comm_send_says_what_is_missing(couple: World) -> None:
    for words, said in {
        ("@b-vm",): "missing message text for @b-vm; nothing was sent",
        ("@b-vm", ""): "missing message text for @b-vm; nothing was sent",
        ("--broadcast",): "missing message text for --broadcast; nothing was sent",
        ("x", "@b-vm"): "no target; use @name or --broadcast",
    }.items():
        done = couple.sotbus("a", "comm", "send", *words)
        assert (done.returncode, done.stderr.splitlines()[0]) == (1, said)
    assert couple.inbox("b-vm").read_bytes() == b""


def test_an_unknown_command_is_exit_2_and_names_the_nearest(world: World) -> None:
    done = world.run("sned", cwd=world.base)
    assert (done.returncode, done.stdout) == (2, "")
    assert done.stderr == "sotbus: unknown command 'sned'; did you mean 'send'?\n"


def listed(help_text: str) -> list[str]:
    """The commands that a help text lists."""
    block = "\n".join(re.findall(r"(?m)^  .*", help_text.partition("options:")[0]))
    return [line.split()[0] for line in block.splitlines()]


def test_comm_help_lists_its_own_commands_and_the_main_help_fits_one_screen(world: World) -> None:
    for words in (["comm", "--help"], ["comm", "help"], ["help", "comm"]):
        done = world.run(*words, cwd=world.base)
        assert (done.returncode, done.stderr) == (0, "")
        assert listed(done.stdout) == list(COMM_COMMANDS)
        assert done.stdout.startswith("usage: sotbus comm ")
    for words in (["--help"], ["help"], ["help", "help"]):
        done = world.run(*words, cwd=world.base)
        assert (done.returncode, done.stderr) == (0, "")
        lines = done.stdout.splitlines()
        assert len(listed(done.stdout)) <= 16
        assert len(lines) < 24
        assert max(map(len, lines)) <= 80
        assert "'sotbus help --all'" in lines[-1]
    done = world.run("help", "--all", cwd=world.base)
    assert (done.returncode, done.stderr) == (0, "")
    assert sorted(listed(done.stdout)) == sorted(COMMANDS)


@pytest.mark.parametrize(
    "words",
    [
        ["help", "send", "@b-vm", "x"],
        ["help", "comm", "send"],
    ],
)
def test_help_of_a_command_is_its_own_help_and_runs_nothing(couple: World, words: list[str]) -> None:
    done = couple.sotbus("a", *words)
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout == couple.sotbus("a", "send", "--help").stdout
    assert couple.inbox("b-vm").read_bytes() == b""


def test_help_for_an_unknown_command_and_a_non_comm_command_exit_2(world: World) -> None:
    for words, said in {
        ("help", "sned"): "sotbus: unknown command 'sned'; did you mean 'send'?\n",
        ("comm", "doctor"): "sotbus comm: unknown command 'doctor'; run 'sotbus doctor' instead\n",
        ("comm", "help", "zzz"): "sotbus comm: unknown command 'zzz'; run 'sotbus comm --help' to list the commands\n",
    }.items():
        done = world.run(*words, cwd=world.base)
        assert (done.returncode, done.stdout, done.stderr) == (2, "", said)


@pytest.mark.spec("S94")
def test_a_closed_pipe_ends_a_command_without_a_traceback_and_a_filed_message_is_exit_0(couple: World) -> None:
    for words, status in ((["list"], 1), (["send", "@b-vm", "x"], 0)):
        reader, writer = os.pipe()
        os.close(reader)
        done = fork_server.run(
            [sys.executable, str(ENTRY), *words],
            cwd=couple.project("a"),
            env=couple.environ({"SOT_COMM_SELF_FILE": str(couple.home / "self" / "pin-a.txt")}),
            stdout=writer,
            stderr=subprocess.PIPE,
            check=False,
        )
        os.close(writer)
        assert (done.returncode, done.stderr) == (status, b"")
    assert couple.inbox("b-vm").read_bytes().count(b"\n") == 1


def test_a_closed_standard_input_is_a_failed_send(couple: World) -> None:
    done = redirected(couple, "a", "<&-", "send", "@b-vm", "-")
    assert done.returncode == 1
    assert done.stderr == "FAILED -> @b-vm: standard input cannot be read (Bad file descriptor); nothing was sent\n"


def test_json_for_a_handle_needs_no_node(couple):
    done = couple.sotbus("a", "send", "@b-vm", "-", "--json", stdin=b"body")
    assert (done.returncode, json.loads(done.stdout)["to"]["address"]) == (0, "@b-vm")
    assert json.loads(couple.inbox("b-vm").read_text())["msg"] == "body"
    assert couple.sotbus("a", "send", "--json", "--broadcast", "x").stdout == done.stdout
    for words, code in ((["@nobody"], "not_here"), (["--quiet", "@b-vm"], "unavailable")):
        done = couple.sotbus("a", "send", "--json", *words, "x")
        assert (done.returncode, json.loads(done.stdout)["error"]) == (1, code)
