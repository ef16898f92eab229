"""A node's notifications from end to end: through the wake command, and through Apprise to a mock server."""

from __future__ import annotations

import json
import signal
import time
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from support.agent_world import Claude, conversation, kill
from support.agents import Agent
from support.node_world import NodeWorld
from support.phone import with_phone
from support.push_server import SECRET
from support.tools import require_module
from support.world import until

from sotbus.client.session import record as records
from sotbus.plugin.defaults import shared_files

COMMAND = """\
#!/bin/sh -u
[ ! -e "$0.broken" ] || { echo no display; exit 4; }
echo "$SOTBUS_WAKE_EVENT|$SOTBUS_WAKE_HANDLE$SOTBUS_WAKE_PID|$(cat)" >>"$0.log"
"""


def configure(nodes: NodeWorld, text: str) -> None:
    (nodes.config / "sotbus").mkdir(parents=True, exist_ok=True)
    (nodes.config / "sotbus" / "config.toml").write_text(text)


def with_command(nodes: NodeWorld, more: str = ""):
    """Configure the wake command. Return a function that lists its calls."""
    command, log = nodes.base / "command", nodes.base / "command.log"
    command.write_text(COMMAND)
    command.chmod(0o755)
    log.touch()
    configure(nodes, f'[wake]\ncommand = "{command}"\n{more}')
    return lambda: log.read_text().splitlines()


def diagnosis(nodes: NodeWorld, name: str = "notifications") -> dict[str, str]:
    checks = json.loads(nodes.command("doctor", "--json").stdout)
    return next(check for check in checks if check["name"] == name)


@pytest.mark.quick
def test_the_wake_command_announces_the_persons_mail_and_its_failure_shows_in_doctor(nodes):
    calls = with_command(nodes)
    node = nodes.serve()
    assert nodes.command("send", "--from", "ci", "human", "private").returncode == 0
    until(lambda: node.events("notified"))
    [call] = calls()
    assert call.startswith("mail||ci ")
    assert "private" not in call

    (nodes.base / "command.broken").touch()
    failed = nodes.command("notify")
    assert (failed.returncode, failed.stdout) == (1, "")
    assert "status 4: no display" in failed.stderr
    assert diagnosis(nodes)["status"] == "fault"

    (nodes.base / "command.broken").unlink()
    assert json.loads(nodes.command("notify", "--json").stdout) == [{"name": "command", "sent": 2, "hint": ""}]
    assert calls()[1].startswith("test||")


@pytest.fixture
def claude(nodes):
    """A simulated Claude Code that has no watcher."""
    session = Claude(SimpleNamespace(nodes=nodes), Agent(nodes, "claude", "api"), conversation(1))
    session.lost = {"wait"}
    yield session
    kill(session.agent)


@contextmanager
def edited_record(nodes: NodeWorld):
    """Change the record of the only session."""
    [path] = [str(path) for path in nodes.base.rglob("current/*") if records.read(shared_files, str(path))]
    with records.lock(path, 5):
        record = records.read(shared_files, path)
        yield record
        records.write(shared_files, path, record)


def spend_budget(nodes: NodeWorld) -> None:
    with edited_record(nodes) as record:
        record.budget.sees_person = True
        record.budget.spend(1, time.time())


@pytest.mark.never_rerun
def test_a_pause_is_pushed_once_despite_its_notice_and_doctor_lists_it(nodes, claude):
    calls = with_command(nodes, "budget = 1\n")
    node = nodes.serve()
    claude.start()
    name = claude.whoami()["handle"]
    spend_budget(nodes)
    until(lambda: node.events("notified"))
    assert calls() == [f"paused||{name} is paused, because its wake budget ran out"]
    assert f"{name} is paused" in nodes.command("human").stdout
    found = diagnosis(nodes, "stalls")
    assert (found["status"], name in found["text"], found["remedy"]) == ("ok", True, "see agents")


def test_a_pause_is_pushed_without_an_inbox(nodes, claude):
    calls = with_command(nodes, "budget = 1\n")
    nodes.serve()
    claude.start()
    spend_budget(nodes)
    [call] = until(calls)
    assert call.startswith("paused||")


def test_the_wake_command_gets_notifications_without_a_budget_or_an_inbox(nodes):
    calls = with_command(nodes, 'budget = 0\n[human]\ninbox = "anon"\n')  # a reserved name
    nodes.serve()
    assert nodes.command("notify").returncode == 0
    [call] = calls()
    assert call.startswith("test||")


def test_urls_in_the_config_are_refused_and_not_shown(nodes):
    configure(nodes, f'plugins = ["filesystem", "apprise"]\n[plugin.apprise]\nurls = ["ntfy://{SECRET}"]\n')
    check, show = nodes.command("config", "check"), nodes.command("config", "show")
    assert "urls_file" in check.stderr
    assert "plugin.apprise.urls" in show.stdout
    assert SECRET not in check.stderr + show.stdout


@pytest.mark.slow
def test_mail_is_pushed_through_apprise_and_the_url_is_never_shown(nodes, push_server):
    require_module("apprise", "apprise")
    configure(nodes, 'plugins = ["filesystem", "apprise"]\n[notify]\ntext = true\n')
    urls = nodes.config / "sotbus" / "notify.urls"
    urls.write_text(f"{push_server.ntfy}\n")
    urls.chmod(0o644)
    node = nodes.serve(env={"no_proxy": "*"})
    assert nodes.command("send", "--from", "ci", "human", "<b>ready?</b>").returncode == 0
    until(lambda: node.events("notified"))
    [post] = push_server.posts
    assert (post["topic"], post["message"].endswith("sent you a message: <b>ready?</b>")) == (SECRET, True)

    push_server.status = 403
    failed, found = nodes.command("notify"), diagnosis(nodes)
    assert (failed.returncode, found["status"]) == (1, "fault")
    for text in (failed.stderr, f"{found['text']} {found['remedy']}"):
        assert "line 1: ntfy: the server answered HTTP 403" in text
        assert "chmod 600" in text
    shown = [failed.stderr, found, nodes.command("config", "show").stdout, nodes.state(), node.text()]
    assert SECRET not in str(shown)
    assert push_server.address not in str(shown)


@pytest.mark.slow
def test_a_notification_outlives_its_node_and_doctor_reports_it_until_it_is_sent(nodes):
    phone, send = with_phone(nodes), ("send", "--from", "ci", "--key", "k", "human", "ready")
    phone.offline.touch()
    node = nodes.serve()
    assert nodes.command(*send).returncode == 0
    node.end(signal.SIGKILL)
    assert diagnosis(nodes)["text"] == "no node is running to send 1 notification"
    node = nodes.serve()
    until(lambda: node.events("notification failed"))
    node.end()

    phone.offline.unlink()
    node = nodes.serve()
    phone.until_told("ci")
    node.end()
    nodes.serve()
    nodes.command(*send)
    nodes.command("send", "--from", "last", "human", "ready")
    assert [line.split()[0] for line in phone.until_told("last")] == ["ci", "last"]
    assert diagnosis(nodes)["status"] == "ok"
