"""What the commands of agents may import, and the system calls that they may make."""

from __future__ import annotations

import json
import os
import re
import site
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest
from support.agent_world import Claude, Desk, conversation
from support.tools import require_tool
from support.world import ENTRY, World

import sotbus
from sotbus.wire import message

PACKAGE = Path(sotbus.__file__).parent
IN_TREE = sorted((PACKAGE.parent / "plugins").iterdir())
PYTHONPATH = os.pathsep.join([str(PACKAGE.parent), *map(str, IN_TREE), *site.getsitepackages()])
"""For an interpreter that runs no .pth files, which may import anything."""

SLOW = {
    "asyncio", "difflib", "hashlib", "importlib.metadata", "logging", "pathlib", "random", "shutil", "subprocess",
    "tempfile", "tomlkit", "trio", "uuid", "zmq",
}  # fmt: skip
"""Modules that the hot path does not need; see docs/adr/0002-cold-start.md."""

NOT_FOR_A_SEND = ("pluggy", "sotbus.folder.registry.registry", "sotbus.wire.results")
"""Further modules that a send through the node does not need."""

NOT_FOR_A_READER = ("sotbus.config.pool", "sotbus.folder.mailbox.inbox", "sotbus.folder.mailbox.served")
"""Further modules that an agent's polls and hooks do not need."""


@pytest.mark.parametrize("settings", ["", "[message]\nmax_bytes = 300000\n", '[comm]\nshared_locks = "gpfs home"\n'])
def test_a_cold_send_imports_nothing_that_it_does_not_need(world: World, settings: str) -> None:
    if "gpfs" in settings:
        world.mountinfo.write_text("21 1 0:50 / / rw - gpfs home rw\n")
    config = world.base / "c.toml"
    config.write_text(settings)
    (world.base / ".cache").mkdir()
    named = {"SOTBUS_CONFIG": str(config)}
    world.sotbus("a", "join", env=named)
    world.sotbus("b", "join", env=named)
    env = world.environ({"SOT_COMM_SELF_FILE": str(world.home / "self" / "pin-a.txt"), **named})
    send = partial(
        subprocess.run,
        [sys.executable, "-S", "-X", "importtime", str(ENTRY), "send", "@b-vm", "x"],
        cwd=world.project("a"),
        env=env | {"PYTHONPATH": PYTHONPATH},
        capture_output=True,
        text=True,
        check=True,
    )
    send()  # fills the caches of this interpreter
    done = send()
    assert done.stdout == "  filed -> @b-vm\n"
    loaded = {line.rsplit("|", 1)[1].strip() for line in done.stderr.splitlines() if line.startswith("import time:")}
    assert "sotbus.client.session.outbox" in loaded
    assert loaded & SLOW == set()
    assert not [name for name in loaded if name.endswith(".harness")]


COMMAND = f"import sotbus.cli.entry; exec(open({str(ENTRY)!r}).read())"
"""The tests' command, after the set-up of the real one."""


class Cold:
    """Runs a session's commands in a new interpreter, without .pth files."""

    def __init__(self, session: Claude) -> None:
        self.session = session
        self.fields = {"session_id": session.conversation}
        self.environ = session.hook_environ() | {"PYTHONPATH": PYTHONPATH}
        self.run("poll")  # fills the caches of this interpreter

    def run(self, *words: str, under: tuple[str, ...] = ()) -> tuple[str, set[str]]:
        """The command's output, and the modules that it has imported."""
        command = (*under, sys.executable, "-S", "-X", "importtime", "-c", COMMAND, *words)
        given = json.dumps(self.fields) if "hook" in words or "-" in words else ""
        status, out, errors = self.session.agent.command(*command, stdin=given, TEST_COLD="1", **self.environ)
        assert status == 0, errors
        assert "sotbus hook:" not in errors
        return out, {line.rsplit("|", 1)[1].strip() for line in errors.splitlines() if line.startswith("import time:")}

    def calls(self, *words: str) -> list[str]:
        """The command's system calls."""
        log = self.session.desk.nodes.base / "calls"
        self.run(*words, under=(require_tool("strace", "strace"), "-y", "-o", str(log)))
        return log.read_text().splitlines()


@pytest.fixture
def cold(desk: Desk) -> Cold:
    """An agent in the middle of a turn, with a config file like that of ``sotbus setup``."""
    (desk.nodes.base / ".cache").mkdir(exist_ok=True)
    (desk.nodes.config / "sotbus").mkdir(parents=True, exist_ok=True)
    (desk.nodes.config / "sotbus/vm.toml").write_text("[node]\nautostart = true\n")
    (desk.nodes.config / "sotbus/vm.peers.toml").write_text("# Every linked box has this file.\n")
    session = desk.claude(conversation(1), lost=["wait"])
    session.begin_turn()
    return Cold(session)


TURN_END = ("hook", "turn-end", "--harness", "claude")
TEXT = '[question] two lines —\n\tthe second with "quotes"'


def test_the_commands_of_a_conversation_import_nothing_slow(desk: Desk, cold: Cold) -> None:
    def run(*words: str, expect: str = "", without: tuple[str, ...] = ()) -> str:
        out, loaded = cold.run(*words)
        assert expect in out
        assert loaded & {*SLOW, *without} == set(), words
        return out

    run("send", "sender", TEXT, expect="delivered", without=(*NOT_FOR_A_SEND, "sotbus_nfs"))
    run("send", "--quiet", "--expires", "2h", "--json", "sender", "-", expect="delivered")
    run("send", "@sender", TEXT, expect="filed", without=NOT_FOR_A_SEND)
    assert cold.run("comm", "send", "@sender", TEXT)[1] & {*SLOW, "socket"} == set()
    run(*TURN_END, without=("socket", *NOT_FOR_A_READER))
    for poll in (["poll"], ["comm", "poll"], ["poll", "--json"], ["poll", "--ack"]):
        desk.send(conversation(1), TEXT)
        desk.send("@project-vm", "in a second mailbox")
        run(*TURN_END, expect='"block"', without=NOT_FOR_A_READER)
        shown = run(*poll, expect="two lines", without=NOT_FOR_A_READER)
    message_id = shown.partition(", id ")[2].partition("]")[0]
    run("reply", message_id, TEXT, expect="delivered")
    run("ack", message_id)
    run("status", "working", "on it", expect="[working]")
    run("recipients", expect="sender")
    unlisted = cold.run("comm", "send", "@elsewhere", TEXT, under=("sh", "-c", '! "$@"', "sh"))[1]
    assert "sotbus.config.peers" not in unlisted
    assert cold.run("list")[1] & SLOW == set()


def test_the_hooks_that_show_mail_import_nothing_slow(desk, cold):
    (desk.nodes.config / "sotbus/vm.toml").write_text("[wake]\ntext = true\n")
    transcript = desk.nodes.base / "transcript.jsonl"
    cold.fields["transcript_path"] = str(transcript)
    desk.send(conversation(1), TEXT)
    offer, offering = cold.run(*TURN_END)
    assert "two lines" in offer
    transcript.write_text(offer + json.dumps({"type": "assistant", "message": {"id": "1", "model": "m"}}) + "\n")
    output, settling = cold.run(*TURN_END)
    assert (output, "sotbus_claude.transcript" in settling) == ("", True)
    assert (offering | settling) & {*SLOW, *NOT_FOR_A_READER} == set()


def test_only_a_new_question_makes_the_end_of_a_turn_ask_the_node(desk, cold):
    cold.fields["last_assistant_message"] = "done"
    assert desk.sender.run("send", "--expect", "1h", conversation(1), TEXT)[0] == 0
    assert cold.run("poll")[1] & SLOW == set()
    reminder, reminding = cold.run(*TURN_END)
    assert "sotbus reply" in reminder
    assert reminding & SLOW == set()
    for _ in ("the reminder's end", "a later turn"):
        assert cold.run(*TURN_END)[1] & {*SLOW, "socket", "sotbus.agents.hook.reminder"} == set()


@pytest.mark.slow
def test_the_listings_of_all_boxes_import_no_plugin_and_no_addresses(desk, cold):
    script = partial(subprocess.run, env=desk.nodes.environ() | {"PYTHONPATH": PYTHONPATH}, capture_output=True)
    for words in (["jobs"], ["top", "--json"]):
        command = [sys.executable, "-S", "-X", "importtime", "-c", COMMAND, *words]
        script(command, check=True)  # fills the caches
        imports = script(command, check=True, text=True).stderr
        assert "sotbus.client.own_boxes" in imports
        assert re.findall(r"sotbus_\w+\.harness|sotbus\.wire\.address|pluggy", imports) == []


def test_the_watcher_imports_nothing_slow():
    program = "import sys, sotbus.agents.hook.watcher; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-S", "-c", program], env={"PYTHONPATH": PYTHONPATH}, text=True)
    assert set(loaded.split()) & SLOW == set()


def test_what_ask_needs_to_show_a_reply_does_not_import_trio() -> None:
    program = "import sys, sotbus.bus.blocking, sotbus.client.waiting; print('trio' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "False\n"


def test_a_poll_without_a_cursor_does_not_list_the_state_folder(desk: Desk, cold: Cold) -> None:
    desk.send(conversation(1), "x")
    calls = cold.calls("poll")
    assert any(".cursor" in call and "/mail/instance/" in call and "ENOENT" in call for call in calls)
    first_write = next(at for at, call in enumerate(calls) if call.startswith("write(1"))
    assert [call for call in calls[:first_write] if call.startswith("getdents") and "/mail/" in call] == []


def synced(calls: list[str]) -> list[str]:
    return [os.path.basename(found[1]) for call in calls if (found := re.match(r"f(?:data)?sync\(\d+<(.*)>", call))]


def test_a_turn_that_ends_without_mail_does_not_write_the_registry(cold: Cold) -> None:
    calls = cold.calls(*TURN_END)
    assert any("registry.json" in call for call in calls)
    assert [call for call in calls if "registry.json.tmp" in call] == []
    assert all("/state/sessions/" in call for call in calls if synced([call]))


@pytest.mark.slow
def test_a_backlog_that_has_held_a_turn_is_not_read_again(desk: Desk, cold: Cold) -> None:
    line = message.encode("sender", "project-vm", "sender", "x" * 1000, message.stamp())
    desk.nodes.inbox("project-vm").write_bytes(line * 1000)
    assert '"block"' in cold.run(*TURN_END)[0]
    reads = [call for call in cold.calls(*TURN_END) if call.startswith("pread") and "project-vm.jsonl" in call]
    assert 0 < sum(int(call.rpartition("= ")[2]) for call in reads) < 20 * len(line)


@pytest.mark.never_rerun
def test_a_send_syncs_its_line_once_and_through_the_node_nothing(cold: Cold) -> None:
    cold.run("send", "@sender", "creates the inbox")
    line, *stamp = synced(cold.calls("comm", "send", "@sender", "x"))
    assert line == "sender.jsonl"
    assert all("registry" in name for name in stamp)
    assert synced(cold.calls("send", "sender", "x")) == []
    assert synced(cold.calls("send", "@sender", "x")) == []
