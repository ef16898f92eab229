"""``sotbus setup``, as a user runs it."""

import json
import os
import pty
import shlex
import shutil
import subprocess
import sys

import pytest
import tomli
from support.agent_program import install_program
from support.config_files import load_config
from support.setup_home import SYSTEMCTL, UNIT, setup_home
from support.world import until


@pytest.fixture
def home(tmp_path):
    with setup_home(tmp_path) as home:
        install_program(home.bin, "claude")
        yield home


@pytest.mark.slow
def test_setup_fails_if_mail_does_not_go_through_the_node(home):
    home.write("site/sitecustomize.py", "from sotbus.wire import results\nresults.Registered.fields['new'] = str\n")
    shown = home.run("setup", "--yes", status=1, PYTHONPATH=str(home.path / "site"), TEST_COLD="1")
    assert "could not register a session: the daemon sent an invalid response" in shown
    assert "Done." not in shown


@pytest.mark.slow
def test_crashed_node_is_started_by_the_end_of_a_job_and_by_a_waiting_poll(home):
    def crash():
        home.kill(json.loads(home.run("node", "--json"))["pid"])

    home.run("setup", "--yes")
    home.run("join", "--name", "a")
    home.run("run", "--", "sh", "-c", "until [ -e gate ]; do sleep 0.05; done", PATH=os.defpath)
    crash()
    home.write("gate", "")
    until(lambda: "succeeded" in home.run("log"))
    home.run("poll")
    until(lambda: len(home.nodes()) == 1)  # the supervisor has exited
    crash()
    home.run("poll", "--wait", "10ms", status=75)
    until(home.nodes)


def test_setup_is_idempotent_and_remove_restores_the_settings_and_keeps_mail(home):
    install_program(home.bin, "codex")
    own = {"model": "é", "permissions": {"allow": ["Bash(sotbus poll:*)"]}}
    files = [
        home.write(".claude/settings.json", json.dumps(own, indent=4, ensure_ascii=False) + "\n"),
        home.write(".codex/config.toml", 'model = "x"  # mine\n'),
        home.write(home.config, f'plugins = ["filesystem"]  # mine\n[box]\nmachine_id = "{"a" * 32}"\n[node]\n'),
    ]

    def texts():
        return [file.read_text() for file in files]

    before = texts()
    shown = home.run("setup", "--yes")
    assert "trust the sotbus hooks" in shown
    assert not any(word in shown for word in ("wake.", "human.inbox", "quota"))
    assert "No new messages for human@" in home.run("human")
    after, nodes = texts(), home.nodes()
    assert "Bash(sotbus send:*)" in after[0]
    assert '"approve"' in after[1]
    assert tomli.loads(after[2])["extra_plugins"] == ["claude", "codex"]
    assert home.run("setup", "--yes", XDG_STATE_HOME=str(home.path / "other")).count("up to date") == 5
    assert (texts(), home.nodes()) == (after, nodes)
    home.run("join", "--name", "a")
    home.run("join", "--name", "b", SOT_COMM_SELF_FILE=str(home.path / "b"))
    imports = home.run("comm", "send", "@b", "keep this", PYTHONPROFILEIMPORTTIME="1")
    assert "autostart" not in imports

    home.run("setup", "--remove", "--yes")
    assert texts() == before
    assert "keep this" in home.run("log", "b")
    assert (home.state / "node.db").exists()
    assert not home.nodes()
    assert home.run("setup", "--remove") == "Nothing to remove.\n"


@pytest.mark.slow
def test_setup_gives_the_inbox_another_name_if_a_session_has_the_default_one(home):
    (home.bin / "claude").unlink()
    own = f'[box]\nmachine_id = "{"a" * 32}"\n'
    home.write(home.config, f'{own}[human]\ninbox = "nina"\n')
    home.run("join", "--name", "Human")
    home.write(home.config, own)
    assert "human is taken" in home.run("setup", "--yes")
    assert "human.inbox" not in home.run("setup", "--yes")
    home.run("send", "person", "kept")
    home.run("setup", "--remove", "--yes")
    assert "human_inbox" not in load_config(home.config).given
    home.run("setup", "--yes")
    assert "kept" in home.run("human")


@pytest.mark.slow
def test_remove_withdraws_the_recorded_defaults_that_the_user_has_not_changed(home):
    (home.bin / "claude").unlink()
    home.write(home.config, f'[box]\nmachine_id = "{"a" * 32}"\n[wake]\ntext = true\nbudget = 5\n')
    home.run("setup", "--yes")
    [path] = home.config.parent.glob("*.setup.json")
    record = json.loads(path.read_text())
    assert record["defaults"] == {}
    path.write_text(json.dumps(record | {"defaults": {"wake.text": True, "wake.budget": 30}}))
    home.run("setup", "--yes")
    home.run("setup", "--remove", "--yes")
    assert tomli.loads(home.config.read_text())["wake"] == {"budget": 5}


@pytest.mark.slow
@pytest.mark.parametrize("own_ms", [None, 0, 30_000])
def test_codex_waits_for_the_mcp_server_unless_the_user_has_chosen_a_wait(home, own_ms):
    install_program(home.bin, "codex")
    key = "mcp_optional_startup_grace_ms"
    own = ("" if own_ms is None else f"{key} = {own_ms}\n") + "[tui]\nanimations = false\n"
    config = home.write(".codex/config.toml", own)
    for _ in ("a new installation", "one without the setting"):
        config.write_text(own)
        assert (key in home.run("hooks", "install", "codex", "--yes")) == (own_ms is None)
        assert tomli.loads(config.read_text())[key] == (30_000 if own_ms is None else own_ms)
        assert tomli.loads(config.read_text())["thread_unload_delay_secs"] == 0
    home.run("hooks", "remove", "codex")
    assert config.read_text() == own


@pytest.mark.slow
def test_an_agent_that_fails_does_not_hold_up_the_others(home):
    for name in ("pi", "opencode"):
        home.write(f"bin/{name}", "#!/bin/sh\necho 2.0.0\n").chmod(0o755)
    obstacle = home.write(".pi/agent/extensions", "a file in place of the folder")
    own = home.write(".config/opencode/plugins/sotbus.js", "mine")
    printed = home.run("setup", "--yes", status=1)
    assert "pi       FAILED" in printed
    assert "opencode plugin installed" in printed
    assert f"back up {own} as" in printed
    assert "incomplete" in home.run("hooks", "status", "pi")
    obstacle.unlink()
    assert "pi       plugin installed" in home.run("setup", "--yes")
    home.run("setup", "--remove", "--yes")
    assert own.read_text() == "mine"


@pytest.mark.slow
def test_doctor_names_what_setup_repairs(home):
    home.run("setup", "--yes")
    nodes, plugin = home.nodes(), home.path / ".local/share/sotbus/plugins/claude/sotbus"
    home.config.write_text('plugins = ["filesystem"]\n' + home.config.read_text())
    assert "missing from plugins" in home.check("hooks")["text"]
    (plugin / "hooks/hooks.json").write_text("{}")
    assert "outdated" in home.check("hooks")["text"]
    (plugin / "bin/comm-poll.sh").write_text("#!/bin/sh\nexec '/old place/sotbus' poll")
    assert "/old place/sotbus" in home.check("hooks")["text"]
    assert "restarted" in home.run("setup", "--yes")
    assert home.nodes() != nodes
    assert subprocess.check_output([plugin / "bin/sotbus", "--version"]).startswith(b"sotbus ")
    home.run("node", "stop")
    assert home.check("hooks")["status"] == "ok"


@pytest.mark.quick
def test_a_stale_cached_copy_is_reinstalled(home):
    home.run("hooks", "install", "claude", "--yes")
    cache = home.path / ".claude/plugins/cache/sotbus/sotbus/1"
    shutil.copytree(home.path / ".local/share/sotbus/plugins/claude/sotbus", cache)
    (cache / "hooks/hooks.json").write_text("{}")
    home.run("hooks", "install", "claude", "--yes")
    assert "plugin uninstall" in (home.path / "calls").read_text()


def answer(home, text, status):
    ours, theirs = pty.openpty()
    try:
        os.write(ours, text)
        return home.run("setup", stdin=theirs, status=status)
    finally:
        os.close(ours)
        os.close(theirs)


def test_nothing_changes_without_consent(home):
    assert "allow without a permission prompt" in answer(home, b"\n", 1)
    assert "--yes" in home.run("setup", status=2)
    assert sorted(os.listdir(home.path)) == ["bin", "calls"]


@pytest.mark.slow
def test_declined_rules_stay_declined(home):
    answer(home, b"w\n", 0)
    home.run("setup", "--yes")
    assert "permissions" not in json.loads((home.path / ".claude/settings.json").read_text())


def test_a_new_state_folder_does_not_leave_mail_behind(home):
    home.write(home.state / "node.db", "")
    assert "move that folder to" in home.run("setup", "--state", "/no/such/folder", status=1)


def test_systemd_is_used_where_its_manager_reads_this_home(home):
    unit = home.path / UNIT
    home.write("bin/systemctl", SYSTEMCTL).chmod(0o755)
    assert "systemd user unit" not in home.run("setup", status=2)
    home.environ |= {"UNITS": shlex.quote(str(unit.parent)), "COMMAND": sys.executable}
    home.run("setup", "--yes")
    assert r"a 'b\x22 $(c) %%h \xc3\xa9/bin:/bin:/usr/bin" in unit.read_text()
    assert f"\nConditionHost={os.uname().nodename}\n" in unit.read_text()
    assert f"--user enable {unit.name}" in (home.path / "systemctl").read_text()
    assert not load_config(home.config).node_autostart
    home.run("setup", "--remove", "--yes")
    assert not unit.exists()
    assert not home.nodes()


@pytest.mark.slow_variants
@pytest.mark.parametrize("again", [(), ("--remove",)])
def test_the_unit_of_an_older_release_is_replaced_or_removed(home, again):
    unit, old = home.path / UNIT, (home.path / UNIT).with_name("sotbus.service")
    home.write("bin/systemctl", SYSTEMCTL).chmod(0o755)
    home.environ |= {"UNITS": shlex.quote(str(unit.parent)), "COMMAND": sys.executable}
    home.run("setup", "--yes")
    unit.rename(old)
    enabled = home.write(old.parent / "default.target.wants" / old.name, "")
    home.record.write_text(home.record.read_text().replace(unit.name, old.name))
    home.run("setup", "--yes", *again)
    assert (old.exists(), enabled.exists(), unit.exists()) == (False, False, not again)
    assert len(home.nodes()) == (not again)
