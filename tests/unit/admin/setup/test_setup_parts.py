"""Settings edits, permission rules, the node's fingerprint and install hints."""

import errno
import json
import os
import sys

import pytest
import tomli
from sotbus_pi.installer import PiInstaller

from sotbus.agents.mcp.tools import TOOLS
from sotbus.api import Installer, harness_named
from sotbus.cli.commands import whole_tree
from sotbus.config import documents
from sotbus.config.loader import Config
from sotbus.errors import ConfigError
from sotbus.machine import installation
from sotbus.node import launch, systemd


def rules_of(name):
    return harness_named(name).installer({}).rules()


def test_the_allowed_commands_have_only_reviewed_options():
    """Before adding one here, check that it neither runs a program nor writes a named file."""
    reviewed = "ack all as broadcast config expires for from grep help id json key n node quiet raw since thread wait"
    reviewed += " again body expect name no-hold rest status to within colleagues topic topics"
    parsers = whole_tree()[1]
    words = {word.lstrip("-") for name in Installer.MAIL_COMMANDS for word in parsers[name]._option_string_actions}
    assert words - {"h"} == set(reviewed.split())
    assert set(Installer.MAIL_TOOLS) == {tool.operation.name for tool in TOOLS}


def test_rules_allow_track_but_not_run_or_jobs():
    commands = [name for name in rules_of("claude").names if name.startswith("Bash(sotbus")]
    assert "Bash(sotbus track:*)" in commands
    allowed = tuple(name.removeprefix("Bash(").removesuffix(":*)") for name in commands)
    assert not "sotbus run -- true".startswith(allowed)
    assert not "sotbus jobs cancel 1".startswith(allowed)
    for agent in ("claude", "codex", "antigravity"):
        assert any(name.rstrip(")").endswith("track") for name in rules_of(agent).names)


@pytest.mark.parametrize(
    "text",
    [
        '[plugins."sotbus@sotbus"]\r\nenabled = true\r\n',
        '[plugins.other]\nx = 1\n[tui]\n[plugins."sotbus@sotbus"]\nenabled = true',
        'plugins = { "sotbus@sotbus" = { enabled = true } }\n',
        '[plugins."sotbus@sotbus"]\nenabled = true\n[tui]\n'
        '[plugins."sotbus@sotbus".mcp_servers.sotbus.tools.send]\napproval_mode = "prompt"\n',
    ],
)
def test_codex_rules_are_added_and_removed(tmp_path, text):
    path, rules = tmp_path / "config.toml", rules_of("codex")
    path.write_text(text)
    added = documents.edit(str(path), lambda file: [name for name in rules.names if rules.add(file, name)])
    assert path.read_text().count('"approve"') == len(rules.names) - text.count('"prompt"')
    documents.edit(str(path), lambda file: [rules.remove(file, name) for name in added])
    assert tomli.loads(path.read_text()) == tomli.loads(text)


@pytest.mark.parametrize("text", ["[]", '{"permissions": null}', '{"permissions": {"allow": "x"}}'])
def test_unexpected_settings_are_left_alone(tmp_path, text):
    path = tmp_path / "settings.json"
    path.write_text(text)
    with pytest.raises(ConfigError):
        documents.edit(str(path), lambda file: rules_of("claude").add(file, "rule"))
    assert path.read_text() == text


def test_an_edit_keeps_a_link_and_the_mode(tmp_path):
    target, link = tmp_path / "dotfile", tmp_path / "settings.json"
    target.touch()
    target.chmod(0o640)
    link.symlink_to(target)
    documents.edit(str(link), lambda file: file.update(a=1))
    assert (json.loads(target.read_text()), target.stat().st_mode & 0o777) == ({"a": 1}, 0o640)


def test_a_file_that_cannot_be_replaced_is_written_in_place(tmp_path, monkeypatch):
    def busy(*_):
        raise OSError(errno.EBUSY, "a mount point")

    monkeypatch.setattr(os, "replace", busy)
    path = tmp_path / "settings.json"
    path.write_text('{"a": 1}')
    documents.edit(str(path), lambda file: file.update(b=2))
    assert path.read_text() == '{"a": 1, "b": 2}'
    documents.edit(str(path), lambda file: file.pop("b"))
    assert (path.read_text(), os.listdir(tmp_path)) == ('{"a": 1}', [path.name])


def test_an_edit_keeps_a_hard_link(tmp_path):
    path, other = tmp_path / "settings.json", tmp_path / "dotfile"
    path.write_text('{"a": 1}')
    other.hardlink_to(path)
    documents.edit(str(path), lambda file: file.update(b=2))
    assert other.read_text() == '{"a": 1, "b": 2}'


def test_a_read_only_file_gets_instructions_without_the_users_values(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "access", lambda *_: False)  # root may write any file
    path, text = tmp_path / "config.toml", 'token = "secret"\nold = 1\nlist = ["mine"]\n'
    path.write_text(text)
    with pytest.raises(documents.ManualEditError) as raised:
        documents.edit(str(path), lambda file: (file.pop("old"), file["list"].append("new")))
    shown = [line for line in raised.value.instructions if not line.startswith("#")]
    assert shown == [f"Remove from {path}:", "old = 1", f"Add to {path}:", 'list = ["new"]']
    assert path.read_text() == text


def test_a_unit_that_the_user_wrote_is_kept(tmp_path, monkeypatch):
    monkeypatch.setattr(systemd, "systemctl", lambda *_, **__: "")
    unit = tmp_path / "sotbus.service"
    unit.write_text("[Service]")
    systemd.install(str(unit), {})
    systemd.remove(str(unit))
    assert unit.read_text() == "[Service]"


def test_changed_code_changes_the_fingerprint(tmp_path, monkeypatch):
    assert {"node", "sotbus_codex"} <= {path.parent.name for path in launch._source_files()}
    source = tmp_path / "a.py"
    source.touch()
    monkeypatch.setattr(launch, "_source_files", lambda: [source])
    before = launch.describe({}, Config(), "/comm", "/state")
    source.write_text("new")
    assert launch.describe({}, Config(), "/comm", "/state") != before


@pytest.mark.parametrize(
    ("marker", "origin", "hint"),
    [
        ("uv-receipt.toml", {"url": "file:///usr"}, "uv tool install --reinstall '/usr[all]'"),
        ("pipx_metadata.json", {"url": "file:///gone"}, "in a checkout of sotbus: pipx install --force '.[all]'"),
        ("none", {"url": "ssh://h/r", "vcs_info": {"vcs": "git", "commit_id": "1"}}, "'sotbus[mcp] @ git+ssh://h/r@1'"),
    ],
)
def test_an_install_hint_names_the_source(tmp_path, monkeypatch, marker, origin, hint):
    (tmp_path / marker).touch()
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setattr(installation, "_metadata", lambda *_: json.dumps(origin))
    assert installation.install_hint("mcp").endswith(hint)


def test_an_edit_never_moves_another_key(tmp_path):
    path = tmp_path / "config.toml"
    path.write_text('[plugins]\n"sotbus@sotbus".enabled = true\nother.enabled = true\n')
    documents.edit(str(path), lambda file: rules_of("codex").add(file, "send"))
    assert tomli.loads(path.read_text())["plugins"]["other"] == {"enabled": True}


def test_the_users_skill_is_restored_although_the_extension_beside_it_is_ours(tmp_path):
    installer = PiInstaller("pi", "Pi", {"HOME": str(tmp_path)})
    extension, skill = (tmp_path / ".pi/agent" / name for name in ("extensions/sotbus.js", "skills/sotbus/SKILL.md"))
    for path, text in ((extension, installer.javascript("// synced from another machine")), (skill, "mine")):
        path.parent.mkdir(parents=True)
        path.write_text(text)
    installer.install()
    installer.remove()
    assert (extension.exists(), skill.read_text()) == (False, "mine")


def test_a_yaml_error_gives_the_line_but_not_its_text(tmp_path):
    path = tmp_path / "config.yaml"
    path.write_text("model:\n  api_key: secret: x\n")
    with pytest.raises(ConfigError, match="line 2") as caught:
        Installer.load(str(path))
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    "change",
    [
        lambda hooks: hooks.insert(0, {"run": "ours"}),
        lambda hooks: hooks[0]["steps"].append({"run": "ours"}),
        lambda hooks: hooks[0].update(run="changed", timeout=3),
    ],
)
def test_an_edit_inside_an_array_of_tables_keeps_its_comments(tmp_path, change):
    path = tmp_path / "config.toml"
    path.write_text('[[hooks]]\n# above\nname = "a" # beside\nrun = "x"\n[[hooks.steps]]\nrun = "b" # inner\n')
    expected = Installer.load(str(path))
    change(expected["hooks"])
    Installer.edit(str(path), lambda settings: change(settings["hooks"]))
    assert Installer.load(str(path)) == expected
    assert all(comment in path.read_text() for comment in ("# above", "# beside", "# inner"))


def test_a_hint_for_uv_keeps_what_was_installed_with_sotbus(tmp_path, monkeypatch):
    (tmp_path / "uv-receipt.toml").write_text(
        '[tool]\nrequirements = [{ name = "sotbus" }, { name = "mqtt", extras = ["tls"], specifier = ">=2" }, '
        '{ name = "own", editable = "/src/own" }, { name = "pbs", git = "https://example.org/pbs" }]\n'
    )
    origins = {
        "sotbus": {"url": "file:///usr"},
        "own": {"url": "file:///src/own", "dir_info": {"editable": True}},
        "pbs": {"url": "https://example.org/pbs", "vcs_info": {"vcs": "git", "commit_id": "1"}},
    }
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setattr(installation, "_metadata", lambda _, package: json.dumps(origins.get(package, {})))
    command = (
        "uv tool install --reinstall '/usr[all]' --with 'mqtt[tls]>=2' --with-editable /src/own "
        "--with 'pbs @ git+https://example.org/pbs@1'"
    )
    assert (installation.install_hint("mcp"), installation.plugin_hint()) == (command, f"{command} --with <PACKAGE>")
