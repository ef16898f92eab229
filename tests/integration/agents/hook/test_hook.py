"""``sotbus hook``: a session joins, stays live, is held once for new mail, and never loses a turn to a fault."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from support.world import ENTRY, World, held, until

from sotbus.agents.hook.call import HookCall, HookLog
from sotbus.agents.hook.events import handle
from sotbus.agents.hook.presence import KEPT_S, Presence, last_event
from sotbus.client.session.join import join
from sotbus.client.session.mail import needs_attention
from sotbus.config.loader import Config
from sotbus.errors import FolderError
from sotbus.folder.mailbox.cursor import Cursor
from sotbus.folder.mailbox.reader import take_snapshot
from sotbus.plugin.base_harness import UnknownHarness
from sotbus.plugin.defaults import shared_files
from sotbus.plugin.harnesses import harness_named
from sotbus.wire import message
from sotbus.wire.hook_events import BOUNDS_S

U = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"
V = "018f6d2a-77c1-7b3e-9d40-5a1c2b3d4e5f"

HOLD = (
    '{"decision":"block","reason":"New sot-comm mail for @%s from b-vm — run sotbus poll (in a sandbox or without a '
    "shell, use the sotbus tool 'inbox'), act on it, then end the turn."
    '","systemMessage":"Mail from b-vm"}\n'
)


class Session:
    """A session of Claude Code in a project: its hooks have a conversation, and no process that lasts."""

    def __init__(self, world: World, name: str, conversation: str = U) -> None:
        self.world = world
        self.name = name
        self.conversation = conversation

    def hook(self, event: str, env: dict[str, str] | None = None, stdin: bytes | None = None, **given: object) -> str:
        """What a hook prints; it must end with 0."""
        done = self.run_hook(event, env, stdin, **given)
        assert done.returncode == 0, done
        return done.stdout

    def run_hook(
        self, event: str, env: dict[str, str] | None = None, stdin: bytes | None = None, **given: object
    ) -> subprocess.CompletedProcess[str]:
        folder = str(self.world.project(self.name))
        put = {"session_id": self.conversation, "cwd": folder, "transcript_path": f"/x/{self.conversation}.jsonl"}
        data = json.dumps({**put, **given}).encode() if stdin is None else stdin
        words = ("hook", event, "--harness", "claude")
        return self.world.sotbus(self.name, *words, stdin=data, env={"CLAUDE_CODE_SESSION_ID": U, **(env or {})})

    def sotbus(self, *words: str) -> subprocess.CompletedProcess[str]:
        return self.world.sotbus(self.name, *words)

    @property
    def entry(self) -> dict[str, Any]:
        agents: dict[str, Any] = json.loads((self.world.home / "registry.json").read_text())["agents"]
        found: dict[str, Any] = agents.get(f"{self.name}-vm", {})
        return found

    def change(self, **fields: object) -> None:
        path = self.world.home / "registry.json"
        document = json.loads(path.read_text())
        document["agents"][f"{self.name}-vm"].update(fields)
        path.write_text(json.dumps(document))

    def log(self) -> str:
        path = self.world.home / "state" / "hooks.log"
        return path.read_text() if path.exists() else ""


@pytest.fixture
def session(world: World) -> Session:
    """A session that has joined by its hook, and another one that can write to it."""
    made = Session(world, "a")
    assert "You are a-vm on sotbus" in made.hook("start", source="startup")
    assert world.sotbus("b", "join").returncode == 0
    return made


@pytest.mark.quick
def test_a_session_joins_at_its_start_and_leaves_at_its_end(session: Session) -> None:
    assert session.entry["status"] == "idle"
    session.hook("start", source="compact")
    assert session.sotbus("whoami").returncode == 0
    session.hook("end", reason="clear")
    assert session.entry
    session.hook("end", reason="prompt_input_exit")
    assert not session.entry
    assert session.hook("end", reason="other") == ""


@pytest.mark.slow
def test_a_session_joins_under_another_handle_where_its_name_is_taken(session: Session) -> None:
    """A session inherits the name of the one that started it."""
    other = Session(session.world, "c", V)
    assert "You are c-vm on sotbus" in other.hook("start", {"SOT_COMM_NAME": "a-vm"})
    assert session.entry["root"] == str(session.world.project("a"))


def test_a_session_joins_again_where_the_comm_folder_is_new(session: Session) -> None:
    shutil.move(session.world.home / "self", session.world.base / "kept")
    shutil.rmtree(session.world.home)
    session.world.home.mkdir()
    shutil.move(session.world.base / "kept", session.world.home / "self")
    assert "You are a-vm on sotbus" in session.hook("start")


def test_the_end_of_a_session_leaves_the_handle_that_another_host_has_taken(world: World) -> None:
    first, second = Session(world, "a"), Session(world, "b", V)
    for session, host in ((first, "vm"), (second, "far")):
        given = {"SOT_COMM_NAME": "a-vm", "SOT_SELF_HOST": host, "CLAUDE_PROJECT_DIR": str(world.project("a"))}
        assert "You are a-vm on sotbus" in session.hook("start", given)
    first.hook("end", reason="other")
    assert first.entry["host"] == "far"


def test_a_session_leaves_after_its_folder_was_removed(session: Session) -> None:
    """As an agent removes the work tree that it has worked in."""
    project = session.world.project("a")
    project.rmdir()
    given = json.dumps({"session_id": U, "cwd": str(project), "reason": "other"}).encode()
    pin = {"SOT_COMM_SELF_FILE": str(session.world.home / "self" / "pin-a.txt")}
    done = session.world.run("hook", "end", "--harness", "claude", cwd=session.world.base, env=pin, stdin=given)
    assert (done.returncode, session.entry) == (0, {}), done


def test_the_hooks_state_files_are_removed(session: Session) -> None:
    cache, state = session.world.base / ".cache" / "sotbus", session.world.home / "state"

    def remembered() -> set[str]:
        return {path.name for path in (*cache.glob("hook-*"), *state.glob("sotbus-*.tick"))}

    session.world.sotbus("b", "send", "@a-vm", "one")
    session.hook("turn-end")
    session.hook("tool")
    assert remembered() == {f"hook-{U}", f"sotbus-mail-{U}.tick"}
    session.hook("end", reason="clear")
    assert remembered() == set()
    others = [state / name for name in ("others", "mail-x.tick", "lock-fault-a.x.tick")]
    for path in (cache / "hook-x", state / "sotbus-mail-x.tick", state / "sotbus-lock-fault-a.x.tick", *others):
        path.touch()
        os.utime(path, (1e9, 1e9))
    (state / "sotbus-mail-y.tick").touch()
    session.hook("start")
    assert remembered() == {f"hook-{U}", "sotbus-mail-y.tick"}
    assert all(path.exists() for path in others)


def test_nothing_is_written_into_the_folder_of_another_user(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    home = tmp_path / "comm"
    home.mkdir()
    monkeypatch.setenv("SOT_COMM_HOME", str(home))
    other = os.geteuid() + 1
    monkeypatch.setattr(os, "geteuid", lambda: other)
    log = HookLog("turn-end")
    with pytest.raises(FolderError) as refused:
        handle("turn-end", call_of("claude", {}, os.environ), World(tmp_path, home).box(), Config(), log)
    log(str(refused.value))
    assert list(home.iterdir()) == []


def test_the_hook_of_an_agent_that_has_died_does_not_join(world):
    read, write = os.pipe()
    os.close(read)
    done = world.base / "done"
    script = f'(while [ -d /proc/$$ ]; do sleep 0.02; done; "$@" hook start --harness claude; touch {done}) &'
    with open(write, "wb") as unread:
        words = ["sh", "-c", script, "sh", sys.executable, str(ENTRY)]
        subprocess.run(words, env=world.environ(), cwd=world.project("a"), stdout=unread, check=True)
    until(done.exists)
    assert not (world.home / "registry.json").exists()


def test_the_first_line_can_be_left_out(world: World) -> None:
    session = Session(world, "a")
    assert session.hook("start", {"SOT_COMM_HOOKS": "quiet"}) == ""
    assert session.entry


def test_hooks_can_be_turned_off(world: World) -> None:
    assert Session(world, "a").hook("start", {"SOT_COMM_HOOKS": "off"}) == ""
    assert not world.home.exists()


@pytest.mark.never_rerun
@pytest.mark.spec("S102")
def test_a_turn_is_held_once_for_each_batch_of_mail(session: Session) -> None:
    assert session.hook("turn-end") == ""
    session.world.sotbus("b", "send", "@a-vm", "one")
    assert session.hook("turn-end") == HOLD % "a-vm"
    assert session.hook("turn-end", stop_hook_active=True) == ""
    session.world.sotbus("b", "send", "@a-vm", "two")
    assert session.hook("turn-end") == HOLD % "a-vm"
    assert "one" in session.sotbus("poll").stdout
    assert session.hook("turn-end") == ""


def test_a_broadcast_does_not_hold_a_turn_for_the_mail_before_it(session: Session) -> None:
    session.world.sotbus("b", "send", "@a-vm", "one")
    assert session.hook("turn-end") == HOLD % "a-vm"
    session.world.sotbus("b", "send", "--broadcast", "to all")
    assert session.hook("turn-end") == ""
    session.world.sotbus("b", "send", "@a-vm", "two")
    assert session.hook("turn-end") == HOLD % "a-vm"


@pytest.mark.spec("S13", "S45")
def test_stop_at_stays_only_while_the_turn_continues(session: Session) -> None:
    session.world.sotbus("b", "send", "@a-vm", "one")
    session.hook("turn-end")
    assert message.is_stamp(session.entry["stop_at"])
    session.hook("turn-end")
    assert "stop_at" not in session.entry


@pytest.mark.never_rerun
def test_stop_at_is_set_while_the_check_waits_for_the_inbox_lock(session: Session) -> None:
    session.world.sotbus("b", "send", "@a-vm", "one")
    session.sotbus("poll")
    with ThreadPoolExecutor(1) as pool, held(str(session.world.home / "inbox" / "a-vm.lock")):
        answer = pool.submit(session.hook, "turn-end", {"SOT_INBOX_READ_WAIT_SECS": "60"})
        until(lambda: "stop_at" in session.entry)
    assert answer.result() == ""
    assert "stop_at" not in session.entry


def test_a_shorter_last_event_replaces_a_longer_one(session: Session) -> None:
    for event in ("subagent-start", "prompt"):
        session.hook(event)
        noted, _, at = last_event(session.world.folder, "claude").partition(" at ")
        assert (noted, message.is_stamp(at)) == (event, True)


@pytest.mark.never_rerun
@pytest.mark.slow_variants
@pytest.mark.parametrize("meanwhile", ["nothing", "poll", "replaced", "damaged"])
def test_a_long_backlog_holds_a_turn_once_for_each_batch(session: Session, meanwhile: str) -> None:
    inbox = session.world.inbox("a-vm")
    inbox.write_bytes(message.encode("b-vm", "a-vm", "b", "x" * 1000, message.stamp()) * 300)
    assert "New sot-comm mail" in session.hook("turn-end")
    (ends,) = (session.world.home / "state").glob("*.ends.tick")
    assert session.hook("turn-end") == ""
    if meanwhile == "poll":
        assert session.sotbus("poll").stdout.count("\n") == 300
    elif meanwhile == "replaced":
        inbox.unlink()
    elif meanwhile == "damaged":
        ends.write_text("1 300 x")
    for _ in range(2):
        session.world.sotbus("b", "send", "@a-vm", "one more")
        assert "New sot-comm mail" in session.hook("turn-end")
        assert session.hook("turn-end") == ""
    session.hook("end", reason="prompt_input_exit")
    assert not ends.exists()


def test_a_session_without_a_row_is_not_held_and_one_with_an_unreadable_registry_is(session: Session) -> None:
    session.world.sotbus("b", "send", "@a-vm", "one")
    path = session.world.home / "registry.json"
    before = path.read_text()
    document = json.loads(before)
    del document["agents"]["a-vm"]
    path.write_text(json.dumps(document))
    assert session.hook("turn-end") == ""
    path.write_text("{")
    assert session.hook("turn-end") == HOLD % "a-vm"


def test_a_turn_ends_while_the_inbox_is_written_and_says_so(session: Session) -> None:
    session.world.sotbus("b", "send", "@a-vm", "one")
    lock = session.world.home / "inbox" / "a-vm.lock"
    with subprocess.Popen(
        ["flock", str(lock), "sh", "-c", "echo held; read x"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as holder:
        assert holder.stdout is not None
        holder.stdout.readline()
        done = session.run_hook("turn-end", {"SOT_INBOX_READ_WAIT_SECS": "0"})
    assert (done.returncode, done.stdout) == (0, "")
    assert "the inbox for @a-vm is being written; it will be checked again at the next turn end" in done.stderr


def test_a_turn_ends_if_the_announcement_cannot_be_saved(session: Session) -> None:
    session.world.sotbus("b", "send", "@a-vm", "one")
    state = session.world.home / "state"
    shutil.rmtree(state)
    state.write_text("no folder")
    assert session.hook("turn-end") == ""


@pytest.mark.never_rerun
def test_a_lock_fault_holds_one_turn_and_prefixes_later_notices(session: Session) -> None:
    lock = session.world.home / "inbox" / "a-vm.lock"
    session.world.sotbus("b", "send", "@a-vm", "one")
    session.sotbus("poll")
    lock.unlink()
    lock.mkdir()
    fault = json.loads(session.hook("turn-end"))["reason"]
    assert fault.startswith("WARNING: the inbox lock for @a-vm failed")
    assert session.hook("turn-end") == ""
    line = message.encode("b-vm", "a-vm", "b", "two", message.stamp(time.time()))
    with session.world.inbox("a-vm").open("ab") as inbox:
        inbox.write(line)
    reason = json.loads(session.hook("turn-end"))["reason"]
    assert reason.startswith(fault)
    assert "New sot-comm mail for @a-vm" in reason
    lock.rmdir()
    session.hook("turn-end")
    lock.unlink()
    lock.mkdir()
    assert json.loads(session.hook("turn-end"))["reason"] == fault


@pytest.mark.parametrize(
    ("more", "asks_for_it"),
    [
        ({}, True),
        ({"quiet": True}, False),
        ({"quiet": False}, True),
        ({"exp": "2026-01-01T00:00:00Z"}, False),
        ({"exp": "2999-01-01T00:00:00Z"}, True),
        ({"exp": 7}, True),
    ],
    ids=str,
)
def test_quiet_and_expired_mail_asks_for_no_attention(
    tmp_path: Path, more: dict[str, object], asks_for_it: bool
) -> None:
    line = {"from": "b", "to": "a", "repo": "r", "msg": 'says "quiet"', "ts": "2026-01-01T00:00:00Z", "sotbus": more}
    others = {**line, "to": "c", "sotbus": {}}
    (tmp_path / "inbox").write_text("".join(json.dumps(one) + "\n" for one in (others, line, others)))
    seen = take_snapshot(shared_files, str(tmp_path / "inbox"), Cursor(None, "", ""))
    assert needs_attention(seen, "a", time.time()) == asks_for_it
    assert needs_attention(seen, "c", time.time())
    assert not needs_attention(seen, "d", time.time())


@pytest.mark.never_rerun
def test_a_session_is_stamped_once_a_minute_at_most(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    now = [1.8e9]
    client = world.client("a", now=now[0])
    own = join(client).handle
    client.clock = lambda: now[0]
    writes: list[object] = []
    hold = client.registry.lock.hold

    def held(bound_s: float, *more: float) -> object:
        writes.append(bound_s)
        return hold(bound_s, *more)

    monkeypatch.setattr(client.registry, "lock", SimpleNamespace(hold=held, boots=None))
    presence = Presence({"XDG_CACHE_HOME": str(world.base)}, "key", client.clock)
    for second in range(600):
        now[0] = 1.8e9 + second
        if presence.is_due():
            presence.stamp(client)
    last_seen = client.registry.agents()[own]["last_seen"]
    assert message.stamp(now[0] - KEPT_S - 60) < last_seen
    assert 3 <= len(writes) <= 10
    assert set(writes) == {0}


def test_a_dialog_blocks_a_session_until_it_works_again(session: Session) -> None:
    session.hook("tool")
    session.hook("blocked", message="Claude needs your permission to use Bash")
    assert session.entry["state"] == "blocked"
    session.hook("tool")
    assert session.entry["state"] == "working"


@pytest.mark.parametrize("events", [("blocked",), ("blocked", "tool")], ids=str)
def test_a_session_is_idle_after_the_turn_of_a_dialog(session: Session, events: tuple[str, ...]) -> None:
    for event in (*events, "turn-end"):
        session.hook(event)
    assert session.entry["state"] == "idle"


@pytest.mark.parametrize("state", ["blocked", "working"])
def test_a_state_that_the_agent_declared_stays(session: Session, state: str) -> None:
    assert session.sotbus("status", state, "waits for the build").returncode == 0
    session.hook("blocked")
    session.hook("tool")
    session.hook("turn-end")
    assert (session.entry["state"], session.entry["summary"]) == (state, "waits for the build")


@pytest.mark.parametrize(
    ("event", "given"),
    [
        *((event, b"{") for event in BOUNDS_S),
        *(("turn-end", given) for given in (b"", b"[7]", b'{"session_id": 7, "cwd": []}', b"\xff\xfe")),
    ],
    ids=str,
)
def test_odd_input_never_fails_a_turn(session: Session, event: str, given: bytes) -> None:
    done = session.run_hook(event, stdin=given)
    assert (done.returncode, "block" in done.stdout) == (0, False), done


def test_a_long_input_is_read(session: Session) -> None:
    session.world.sotbus("b", "send", "@a-vm", "one")
    assert session.hook("turn-end", last_assistant_message="x" * (1 << 20)) == HOLD % "a-vm"


@pytest.mark.parametrize(
    "words",
    [
        (),
        ("start",),
        ("no-such", "--harness", "claude"),
        ("start", "--harness", "none"),
        ("turn-end", "--harness", "claude", "--config"),
    ],
)
def test_invalid_arguments_never_fail_a_turn(world: World, words: tuple[str, ...]) -> None:
    done = world.sotbus("a", "hook", *words)
    assert (done.returncode, done.stdout) == (0, "")
    assert done.stderr


def test_hook_errors_are_logged(session: Session) -> None:
    path = session.world.home / "registry.json"
    path.write_text("{")
    assert session.hook("tool") == ""
    session.hook("end", reason="other")
    assert "end --harness claude: FAILED: the registry could not be read" in session.log()


def test_a_hook_ends_with_0_where_its_file_system_hangs(session: Session) -> None:
    """The file system is one that this hook stops at: a pipe that nobody writes to, in place of a read of it."""
    code = (
        "import os, sotbus.cli.hook as hook\n"
        "hook.BOUNDS_S['turn-end'] = 0.1\n"
        "hook.handle = lambda *_: os.read(os.pipe()[0], 1)\n"
        f"exec(open({str(ENTRY)!r}).read())"
    )
    done = subprocess.run(
        [sys.executable, "-c", code, "hook", "turn-end", "--harness", "claude"],
        env=session.world.environ(),
        cwd=session.world.project("a"),
        input=b"{}",
        capture_output=True,
        check=False,
        timeout=30,
    )
    assert (done.returncode, done.stdout) == (0, b"")
    assert b"timed out after 0.1s" in done.stderr


def call_of(name, given, environ):
    return HookCall(UnknownHarness(name) if name == "other" else harness_named(name), "start", given, environ)


def test_the_input_names_the_conversation_and_the_folder() -> None:
    call = call_of("claude", {"session_id": V, "cwd": "/elsewhere"}, {"CLAUDE_CODE_SESSION_ID": U})
    assert (call.environ["CLAUDE_CODE_SESSION_ID"], call.key, call.folder) == (V, V, "/elsewhere")
    assert call_of("codex", {"session_id": V}, {}).environ["CODEX_SESSION_ID"] == V
    assert call_of("other", {"transcript_path": "/t/a b.jsonl"}, {}).key == "a_b"
    assert call_of("other", {}, {}).key == str(os.getppid())
