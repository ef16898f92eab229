"""``sotbus setup`` with several profiles, unusual settings files, and the records of other versions."""

import json
import os
import shutil

import pytest
from sotbus_claude.session_files import _pid_domain
from support.agent_program import install_program
from support.config_files import load_config
from support.setup_home import setup_home

from sotbus.machine.processes import start_ticks

DATA = ".local/share/sotbus"

PROFILES = {
    "claude": ("CLAUDE_CONFIG_DIR", ".claude", "settings.json"),
    "codex": ("CODEX_HOME", ".codex", "config.toml"),
    "pi": ("PI_CODING_AGENT_DIR", ".pi/agent", "extensions/sotbus.js"),
    "opencode": ("OPENCODE_CONFIG_DIR", ".config/opencode", "tui.jsonc"),
    "hermes": ("HERMES_HOME", ".hermes", "config.yaml"),
}
"""The variable that selects a profile, the default profile, and a file that shows that one is connected."""

VERSIONS = {"pi": "2.0.0", "opencode": "1.99.0", "hermes": "Hermes Agent v0.19.0"}


@pytest.fixture
def home(tmp_path):
    with setup_home(tmp_path) as home:
        yield home


def add_agents(home, *names):
    for name in names:
        if name in VERSIONS:
            home.write(f"bin/{name}", f"#!/bin/sh\necho {VERSIONS[name]}\n").chmod(0o755)
        else:
            install_program(home.bin, name)


def files_in(*folders):
    return [path for folder in folders for path in folder.rglob("*") if path.is_file()]


@pytest.mark.slow
@pytest.mark.parametrize("name", PROFILES)
def test_a_second_profile_leaves_the_first_connected_and_removal_cleans_both(home, name):
    add_agents(home, name)
    variable, default, marker = PROFILES[name]
    first, second = home.path / default, home.path / default / "nested"
    home.run("hooks", "install", name, "--yes", **{variable: str(second)})
    home.run("hooks", "install", name, "--yes")
    assert all("sotbus" in (folder / marker).read_text() for folder in (first, second))
    assert home.run("hooks", "status", name).count(" installed\n") == 2
    home.run("hooks", "remove", name)
    assert not files_in(first, home.path / DATA)


@pytest.mark.slow
def test_doctor_checks_and_setup_repairs_a_profile_that_the_environment_does_not_name(home):
    add_agents(home, "pi")
    home.run("setup", "--yes", PI_CODING_AGENT_DIR="~/work")
    home.run("setup", "--yes")
    home.run("node", "stop")
    (home.path / "work/skills/sotbus/SKILL.md").write_text("of an earlier release")
    assert f"{home.path}/work is outdated" in home.check("hooks")["text"]
    home.run("hooks", "install", "pi", "--yes")
    assert home.check("hooks")["status"] == "ok"
    shutil.rmtree(home.path / "work")
    home.run("hooks", "install", "pi", "--yes")
    assert not (home.path / "work").exists()


@pytest.mark.quick
@pytest.mark.parametrize("order", [("pi", "opencode"), ("opencode", "pi")])
def test_a_shared_skill_stays_until_its_last_agent_is_removed(home, order):
    add_agents(home, *order)
    skill = home.write("skills/sotbus/SKILL.md", "mine")
    for name in ("pi", "opencode"):
        (home.path / PROFILES[name][1]).mkdir(parents=True)
        (home.path / PROFILES[name][1] / "skills").symlink_to(home.path / "skills")
        home.run("hooks", "install", name, "--yes")
    ours = skill.read_text()
    home.run("hooks", "remove", order[0])
    assert skill.read_text() == ours != "mine"
    home.run("hooks", "remove", order[1])
    assert (files_in(home.path / "skills"), skill.read_text()) == ([skill], "mine")


@pytest.mark.slow
@pytest.mark.parametrize("name", ["codex", "pi"])
@pytest.mark.parametrize("reinstall", [True, False])
def test_a_deleted_data_folder_prevents_neither_repair_nor_removal(home, name, reinstall):
    add_agents(home, name)
    _, profile, marker = PROFILES[name]
    own = "mcp_optional_startup_grace_ms = 5\nthread_unload_delay_secs = 5\n"
    home.write(f"{profile}/config.toml", own)
    home.run("hooks", "install", name, "--yes")
    shutil.rmtree(home.path / DATA)
    if reinstall:
        path = home.path / profile / marker
        path.write_text(path.read_text().replace("/.local/share/", "/elsewhere/") + "\n" * (name == "pi"))
        home.run("hooks", "install", name, "--yes")
        assert " installed\n" in home.run("hooks", "status", name)
    home.run("hooks", "remove", name)
    assert [path.read_text() for path in files_in(home.path / profile)] == [own]


@pytest.mark.slow
@pytest.mark.parametrize(("size", "reason"), [(None, "has unexpected content"), (2 << 30, "limit of 64 MiB")])
def test_unusable_settings_fail_only_their_agent(home, size, reason):
    add_agents(home, "claude", "codex")
    settings = home.write(".claude/settings.json", '{"a": 1,}')
    if size:
        os.truncate(settings, size)
    printed = home.run("setup", "--yes", status=1)
    (failure,) = [line for line in printed.splitlines() if "FAILED" in line]
    assert str(settings) in failure
    assert reason in failure
    assert "codex    permission rules added" in printed
    assert home.nodes()
    home.run("setup", "--remove", "--yes")
    assert settings.stat().st_size == (size or 9)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "old", "new", "named"),
    [
        ("claude", "{", '{"disableAllHooks": true,', '"disableAllHooks" is true'),
        ("claude", '@sotbus": true', '@sotbus": false', "enabledPlugins.sotbus@sotbus is false"),
        ("codex", "[", "[features]\nhooks = false\n[", "features.hooks is false"),
        ("codex", "[", "features.plugins = false\n[", "features.plugins is false"),
        ("opencode", '"./', '// "./', "commented out"),
        ("hermes", "plugins:", "plugins:\n  disabled: [sotbus]", "plugins.disabled"),
    ],
)
def test_doctor_names_the_setting_that_disables_the_hooks(home, name, old, new, named):
    add_agents(home, name)
    home.run("hooks", "install", name, "--yes")
    path = home.path.joinpath(*PROFILES[name][1:])
    path.write_text(path.read_text().replace(old, new, 1))
    check = home.check("hooks")
    assert check["status"] == "fault"
    assert named in check["text"]
    assert str(path) in check["text"]


def test_removal_restores_the_users_own_autostart(home):
    text = f'[box]\r\nmachine_id = "{"a" * 32}"\r\n\r\n[node]\r\nautostart = false  # mine\r\n'
    home.write(home.config, "").write_bytes(text.encode())
    home.run("setup", "--yes")
    assert b"autostart = true  # mine\r\n" in home.config.read_bytes()
    home.run("setup", "--remove", "--yes")
    assert home.config.read_bytes() == text.encode()


@pytest.mark.slow
def test_the_records_of_version_0_2_0_are_fully_undone(home):
    """That version wrote no format version, and no list of profiles."""
    add_agents(home, "claude", "codex", "pi")
    folders = [home.path / name for name in (".claude", ".codex", "second", "third", "pi")]
    home.run("setup", "--yes", CLAUDE_CONFIG_DIR=str(folders[2]), PI_CODING_AGENT_DIR=str(folders[4]))
    home.run("setup", "--yes", CLAUDE_CONFIG_DIR=str(folders[3]), PI_CODING_AGENT_DIR=str(folders[4]))
    home.run("hooks", "install", "claude", "--yes")
    record = json.loads(home.record.read_text())
    assert record["version"] == 1
    old_keys = ("node", "unit", "link", "plugins", "rules", "permissions", "systemd")
    home.record.write_text(json.dumps({key: record[key] for key in old_keys}))
    for path in (home.path / DATA).glob("plugins/*/profiles.json"):
        path.unlink()
    (mark,) = (home.path / DATA).glob("plugins/codex/grace-added-*")
    mark.rename(mark.with_name("grace-added"))
    home.run("setup", "--remove", "--yes")
    assert not files_in(*folders, home.path / DATA)
    assert not load_config(home.config).node_autostart
    assert not home.nodes()
    assert not home.record.exists()


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("size", "reason", "remedy"), [(None, "newer sotbus", "upgrade sotbus"), (2 << 30, "limit of 64 MiB", "delete it")]
)
def test_a_newer_or_oversized_record_is_refused(home, size, reason, remedy):
    home.write(home.record, '{"version": 2, "node": "another format"}')
    if size:
        os.truncate(home.record, size)
    for words in (("setup", "--yes"), ("setup", "--remove", "--yes"), ("hooks", "remove", "pi"), ("doctor",)):
        printed = home.run(*words, status=1)
        assert all(part in printed for part in (str(home.record), reason, remedy)), printed
    assert home.record.exists()


@pytest.mark.slow
def test_doctor_reports_the_hooks_of_each_agent_and_a_session_in_another_profile(home):
    add_agents(home, "claude", "pi")
    work = home.path / "work"
    home.run("setup", "--yes", CLAUDE_CONFIG_DIR=str(work))
    pid = os.getpid()
    state = {"pid": pid, "procStart": start_ticks(pid), "pidDomain": _pid_domain(), "sessionId": "unjoined"}
    home.write(f"work/sessions/{pid}.json", json.dumps(state))
    assert f"claude (pid {pid}) has not joined" in home.check("agents")["text"]

    (work / "settings.json").write_text('{"disableAllHooks": true, ' + (work / "settings.json").read_text()[1:])
    (home.path / ".pi/agent/skills/sotbus/SKILL.md").unlink()
    text = home.check("hooks")["text"]
    assert ("disableAllHooks" in text, "the plugin of Pi" in text) == (True, True)
