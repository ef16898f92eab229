"""``conversation.js`` with a shell script in place of sotbus."""

import os
import time
from contextlib import ExitStack

import psutil
import pytest
from support.extensions import ScriptedHooks, host, with_patience
from support.world import until

from sotbus.api import Installer

LINE = "[sot-comm] you have mail: run sotbus poll"

AGENT = """
const wakes = [];
let ready = true;
let asked = 0;
let wakeFails = false;
const conversation = new Conversation({
  id: "one",
  cwd: "/",
  interactive: !process.env.BATCH,
  showsText: Boolean(process.env.TEXT),
  seesPerson: Boolean(process.env.TEXT),
  isReady: () => ++asked && ready,
  wake(text, summary) {
    wakes.push(summary ? [text, summary] : text);
    if (wakeFails) throw new Error("no model");
  },
});
Object.assign(handlers, {
  begin: (method, ...values) => void conversation[method](...values),
  finish: (method, ...values) => briefly(conversation[method](...values)),
  settle: (method, ...values) => conversation[method](...values),
  state: () => ({ wakes, asked, works: conversation.works }),
  setReady: (value) => void (ready = value),
  failWakes: () => void (wakeFails = true),
  /** Let the watcher print its line and exit, and start a turn before Node.js has seen either. */
  async raceWithWatcher(pid) {
    const { readFileSync, writeFileSync } = await import("node:fs");
    writeFileSync("mail", "");
    while (!readFileSync(`/proc/${pid}/stat`, "utf8").includes(") Z "));
    conversation.beginTurn();
  },
});
"""

WORKING = f"""
cd "$HOME"
echo "$2" >> events
case $2 in
start) echo '{{"text": "greeting"}}' ;;
turn-end) while [ -e slow ]; do sleep 0.02; done; [ ! -e unread ] || echo '{{"text": "unread"}}' ;;
wait) until rm mail; do sleep 0.02; done 2> /dev/null; echo '{LINE}' >&2; exit 2 ;;
esac
"""


@pytest.fixture
def launch(tmp_path):
    command = tmp_path / "a 'b\" c"
    with ExitStack() as stack:

        def launch(script, **environ):
            if script:
                command.write_text(f"#!/bin/sh\n{script}\n")
                command.chmod(0o755)
            environ |= {"HOME": str(tmp_path), "PATH": os.environ["PATH"]}
            installer = Installer("fake", "Fake", environ)
            installer.command = [str(command)]
            # A shorter patience, to keep the tests fast.
            source = with_patience(installer.javascript(AGENT), 0.5)
            return stack.enter_context(host(tmp_path / "agent.mjs", source, environ))

        yield launch


def events(folder):
    return (folder / "events").read_text().split() if (folder / "events").exists() else []


def wakes(agent):
    return agent.call("state")["wakes"]


def watching(launch, folder):
    agent = launch(WORKING)
    agent.call("begin", "start")
    until(lambda: "wait" in events(folder))
    assert agent.call("settle", "takeText") == "greeting"
    return agent


@pytest.mark.quick
@pytest.mark.parametrize(
    "script",
    [None, """echo '{"text": "broken"}'; echo broken >&2; exit 2""", "echo no JSON", "kill -9 $$"],
    ids=["missing", "status 2", "garbage", "killed"],
)
def test_a_broken_command_has_no_effect(launch, script):
    agent = launch(script)
    for method in ("start", "beginTurn", "afterTool", "block", "unblock", "endTurn", "beginTurn", "endTurn", "end"):
        agent.call("finish", method)
    assert agent.call("settle", "takeText") == ""
    assert not wakes(agent)
    agent.exit()


@pytest.mark.never_rerun
def test_a_hanging_command_delays_the_agent_once_and_ends_with_it(launch):
    agent = launch("exec sleep 600")
    agent.call("finish", "start")
    began = time.monotonic()
    for method in ("beginTurn", "afterTool", "endTurn") * 20:
        agent.call("finish", method)
    assert time.monotonic() - began < 15  # a timeout for each would take 20 s
    assert not agent.call("state")["works"]
    (hook,) = psutil.Process(agent.process.pid).children()
    agent.exit()
    until(lambda: not hook.is_running() or hook.status() == psutil.STATUS_ZOMBIE)


@pytest.mark.never_rerun
def test_mail_wakes_an_idle_agent_once_it_is_ready(launch, tmp_path):
    agent = watching(launch, tmp_path)
    agent.call("setReady", False)
    (tmp_path / "mail").touch()
    until(lambda: agent.call("state")["asked"])
    assert not wakes(agent)
    agent.call("setReady", True)
    assert until(lambda: wakes(agent)) == [LINE]


def test_a_wake_that_races_with_a_turn_becomes_a_notice(launch, tmp_path):
    agent = watching(launch, tmp_path)
    (watcher,) = psutil.Process(agent.process.pid).children()
    agent.call("raceWithWatcher", watcher.pid)
    assert until(lambda: agent.call("settle", "takeText")) == LINE
    assert not wakes(agent)


def test_a_postponed_wake_yields_to_a_turn(launch, tmp_path):
    agent = watching(launch, tmp_path)
    agent.call("setReady", False)
    (tmp_path / "mail").touch()
    until(lambda: agent.call("state")["asked"])
    agent.call("begin", "beginTurn")
    agent.call("setReady", True)
    assert until(lambda: agent.call("settle", "takeText")) == LINE
    assert not wakes(agent)


def test_a_slow_turn_end_does_not_interrupt_the_next_turn(launch, tmp_path):
    agent = launch(WORKING)
    for name in ("slow", "unread"):
        (tmp_path / name).touch()
    for method in ("beginTurn", "endTurn", "beginTurn"):
        agent.call("begin", method)
    (tmp_path / "slow").unlink()
    assert until(lambda: agent.call("settle", "takeText")) == "unread"
    assert not wakes(agent)


def test_a_failed_wake_starts_another_watcher(launch, tmp_path):
    agent = watching(launch, tmp_path)
    agent.call("failWakes")
    (tmp_path / "mail").touch()
    until(lambda: events(tmp_path) == ["start", "wait", "turn-abort", "wait"])
    assert wakes(agent) == [LINE]


def test_a_batch_run_is_neither_watched_nor_woken(launch, tmp_path):
    (tmp_path / "unread").touch()
    agent = launch(WORKING, BATCH="1")
    for method in ("start", "beginTurn", "endTurn", "end"):
        agent.call("settle", method)
    assert events(tmp_path) == ["start", "prompt", "turn-end", "end"]
    assert not wakes(agent)
    agent.exit()


def test_the_end_skips_the_backlog(launch, tmp_path):
    (tmp_path / "slow").touch()
    agent = launch(WORKING)
    agent.call("begin", "endTurn")
    until(lambda: events(tmp_path))
    for method in ("beginTurn", "endTurn", "end"):
        agent.call("begin", method)
    (tmp_path / "slow").unlink()
    until(lambda: "end" in events(tmp_path))
    assert events(tmp_path) == ["turn-end", "end"]


def scripted(launch, folder, **environ):
    hooks = ScriptedHooks(folder)
    return launch(f'exec {hooks.command[0]} "$@"', **environ), hooks


def test_mail_is_reported_as_shown_only_after_a_request_with_it_was_answered(launch, tmp_path):
    agent, hooks = scripted(launch, tmp_path, TEXT="1")
    first = hooks.offer("wait", "first")
    agent.call("settle", "start")
    assert until(lambda: wakes(agent)) == [[first, "from first"]]
    assert hooks.reported("shows_text") == [("start", True), ("wait", True)]
    agent.call("settle", "beginTurn")
    agent.call("settle", "beginRequest", ["another text"])
    agent.call("settle", "answered")
    agent.call("settle", "beginRequest", [first])
    second = hooks.offer("tool", "second")
    agent.call("settle", "afterTool")
    assert not hooks.reported("shown")

    assert agent.call("settle", "take") == {"text": second, "summary": "from second"}
    agent.call("settle", "answered")
    agent.call("settle", "beginRequest", [first, second])
    agent.call("settle", "endTurn", {"aborted": True})
    for method in ("answered", "beginTurn"):
        agent.call("settle", method)
    assert hooks.reported("shown") == [("turn-abort", ["first"])]


def test_a_newer_offer_replaces_an_older_one_and_its_proof_waits_for_a_hook_that_takes_it(launch, tmp_path):
    agent, hooks = scripted(launch, tmp_path, TEXT="1")
    for token in ("old", "new"):
        text = hooks.offer("tool", token)
        agent.call("settle", "afterTool")
    assert agent.call("settle", "takeText") == text
    agent.call("settle", "beginRequest", [text])
    agent.call("settle", "answered")
    agent.call("settle", "report", "subagent-start", {"agent_id": "child"})
    (hooks.folder / "broken").touch()
    agent.call("settle", "afterTool")
    (hooks.folder / "broken").unlink()
    for method in ("block", "afterTool"):
        agent.call("settle", method)
    assert hooks.reported("shown") == [("tool", ["new"]), ("blocked", ["new"])]


def test_a_greeting_that_comes_with_a_prompt_is_kept_apart_from_mail(launch, tmp_path):
    agent, hooks = scripted(launch, tmp_path, TEXT="1", BATCH="1")
    greeting, mail = hooks.offer("prompt", "greeting"), hooks.offer("tool", "mail")
    for method in ("start", "beginTurn"):
        agent.call("settle", method)
    assert agent.call("settle", "takeGreeting") == greeting
    agent.call("settle", "afterTool")
    assert agent.call("settle", "takeGreeting") == ""
    assert agent.call("settle", "takeText") == mail


def test_a_failed_turn_is_reported_by_its_kind_alone_and_so_is_the_next_answer(launch, tmp_path):
    agent, hooks = scripted(launch, tmp_path, BATCH="1")
    errors = [
        ({"status": 429, "retryAfterS": "60"}, "limit"),
        ({"text": "429: insufficient_quota for sk-key"}, "login"),
        ({"text": "API error (503): sk-key"}, "outage"),
        ({"text": "Connection error."}, "outage"),
        ({"text": "400 the connection parameter is limited to 500"}, "other"),
    ]
    for error, _ in errors:
        agent.call("settle", "endTurn", {"error": error})
    for method in ("beginTurn", "answered", "answered", "endTurn"):
        agent.call("settle", method)
    assert hooks.reported("failure") == [("turn-abort", kind) for _, kind in errors]
    assert [at > time.time() for _, at in hooks.reported("resets_at")] == [True]
    assert hooks.reported("answered")[len(errors) :] == [("prompt", True)]
    assert not hooks.reported("text") + hooks.reported("error")


@pytest.mark.parametrize(("is_able", "expected"), [("1", [True, False, True]), ("", [])])
def test_only_a_typed_prompt_is_the_persons(launch, tmp_path, is_able, expected):
    agent, hooks = scripted(launch, tmp_path, TEXT=is_able, BATCH="1")
    for method in ("typed", "beginTurn", "endTurn", "beginTurn", "typed", "endTurn"):
        agent.call("settle", method)
    assert hooks.reported("by_person") == [("prompt", value) for value in expected]
    assert bool(hooks.reported("shows_text")) == bool(is_able)
