"""sotbus setup, its permission rules, and sotbus doctor."""

import json
import os
import re
import shutil
import signal
import textwrap

from harness.agents import Claude, Codex
from harness.scenario import scenario
from harness.terminal import wait_until

SETTINGS = (".claude/settings.json", ".codex/config.toml")
VARIABLES = {Claude: "CLAUDE_CONFIG_DIR", Codex: "CODEX_HOME"}

CLAUDE_SETTINGS = '{\r\n\t"zeta": 1,\r\n\t"permissions": {"deny": [], "allow": ["Read"]},\r\n\t"env": {}\r\n}'
"""Claude Code's own plugin commands would change its order, its layout and its line ends."""


def problems(box):
    """The lines of ``sotbus doctor`` that report a fault or a warning."""
    lines = box.sotbus("doctor", status=None).splitlines()
    return "\n".join(line for line in lines if re.match(r"  (?!ok |skipped )\w", line))


def hooks_check(box):
    checks = json.loads(box.sotbus("doctor", "--json", status=None))
    return next(check for check in checks if check["name"] == "hooks")


def start_over(box):
    """Undo the setup and give both agents settings with CRLF line ends. Return each file with its content."""
    box.run("sotbus", "setup", "--remove", "--yes")
    claude, codex = (box.home.path / name for name in SETTINGS)
    claude.write_bytes(CLAUDE_SETTINGS.encode())
    codex.write_bytes(b"# mine\r\n" + codex.read_bytes().replace(b"\n", b"\r\n"))
    return contents([claude, codex])


def contents(paths):
    return {path: path.read_bytes() for path in paths}


def check_wakes(box):
    for kind in (Claude, Codex):
        box.start(kind).check_wake()


@scenario()
def setup_twice(box):
    agents = [box.start(Claude), box.start(Codex)]
    files = [box.config, *(box.home.path / name for name in SETTINGS)]
    before = [path.read_text() for path in files]
    box.run("sotbus", "setup", "--yes")
    assert [path.read_text() for path in files] == before
    for agent in (*agents, box.start(Codex)):
        agent.check_wake()


@scenario()
def setup_remove(box):
    agent = box.start(Codex, "--no-daemon")
    agent.begin_turn()
    agent.tool("send", to="person", text="keep this")
    agent.end_turn()
    agent.quit()
    box.run("sotbus", "setup", "--remove", "--yes")
    for name in ("claude", "codex"):
        assert "sotbus@" not in box.run(name, "plugin", "list", "--json").stdout
    for name in SETTINGS:
        path = box.home.path / name
        lines = path.read_text().splitlines() if path.exists() else []
        assert not [line for line in lines if "sotbus" in line], lines
    box.launch(Claude).take_turn()
    assert not box.live_handles()
    assert "keep this" in box.sotbus("poll")
    box.sotbus("node", status=1)


@scenario()
def settings_are_restored(box):
    before = start_over(box)
    box.run("sotbus", "setup", "--yes")
    for text in contents(before).values():
        assert b"sotbus@sotbus" in text
        assert text.count(b"\n") == text.count(b"\r\n")
    box.run("sotbus", "setup", "--remove", "--yes")
    assert contents(before) == before
    assert not [path for settings in before for path in settings.parent.rglob("sotbus")]


@scenario()
def lines_below_ours_stay(box):
    box.start(Codex, "--no-daemon").quit()
    path, own = box.home.path / SETTINGS[1], '\n# about this server\n[mcp_servers.mine]\ncommand = "true"\n'
    assert 'hooks.state."sotbus@sotbus' in path.read_text()
    path.write_text(path.read_text() + own)
    box.run("sotbus", "setup", "--remove", "--yes")
    assert path.read_text().endswith(own)
    assert not re.search("sotbus|hooks|grace", path.read_text()), path.read_text()


@scenario(Claude, Codex)
def two_profiles(box, kind):
    """Setup for a second profile leaves the first connected, and removal cleans both."""
    first, second = box.home.path / f".{kind.PROGRAM}", box.home.path / "work"
    box.run("sotbus", "setup", "--remove", "--yes")
    shutil.copytree(first, second, symlinks=True)
    shutil.copy(box.home.path / ".claude.json", second)
    moved = {VARIABLES[kind]: str(second)}
    box.run("sotbus", "setup", "--yes")
    box.run("sotbus", "setup", "--yes", environ=moved)
    for environ in ({}, moved):
        assert "sotbus@" in box.run(kind.PROGRAM, "plugin", "list", "--json", environ=environ).stdout
    agent = box.start(kind)
    agent.check_wake()
    agent.quit()
    box.run("sotbus", "setup", "--remove", "--yes")
    for folder, environ in ((first, {}), (second, moved)):
        assert "sotbus@" not in box.run(kind.PROGRAM, "plugin", "list", "--json", environ=environ).stdout
        for path in (*folder.glob("settings.json"), *folder.glob("config.toml"), *folder.glob("plugins/*.json")):
            assert "sotbus" not in path.read_text(), path


@scenario()
def stale_entries(box):
    """The settings come from another home folder; later, sotbus's data folder is deleted."""
    data = box.home.path / ".local/share/sotbus"
    for path in (box.home.path / name for name in SETTINGS):
        path.write_text(path.read_text().replace(str(data), "/home/other/.local/share/sotbus"))
    assert hooks_check(box)["status"] == "fault"
    box.run("sotbus", "setup", "--yes")
    assert not [name for name in SETTINGS if "/home/other" in (box.home.path / name).read_text()]
    shutil.rmtree(data)
    assert hooks_check(box)["status"] == "fault"
    box.run("sotbus", "setup", "--yes")
    check_wakes(box)
    shutil.rmtree(data)
    box.run("sotbus", "setup", "--remove", "--yes")
    for name in ("claude", "codex"):
        assert "sotbus@" not in box.run(name, "plugin", "list", "--json").stdout


@scenario()
def read_only_settings(box):
    """The changes that setup prints are all that it needs."""
    claude, codex = before = start_over(box)
    store = box.home.path / "store"
    store.mkdir()
    for path in before:
        path.symlink_to(path.rename(store / path.name))
        path.chmod(0o444)
    store.chmod(0o555)
    printed = box.run("sotbus", "setup", "--yes", status=1).stderr
    assert contents(before) == before

    def additions(path):
        return map(textwrap.dedent, re.findall(rf"Add to {path}:\n((?:(?:    .*)?\n)+)", printed))

    settings = {key: value for text in additions(claude) for key, value in json.loads(text).items()}
    for path, text in ((claude, json.dumps(settings)), (codex, "".join(additions(codex)))):
        path.chmod(0o644)
        path.write_text(text)
        path.chmod(0o444)
    box.run("sotbus", "setup", "--yes")
    assert "review" in hooks_check(box)["remedy"]
    box.start(Claude, "--permission-mode", "manual").check_wake()
    assert f"Remove from {codex}" in box.run("sotbus", "setup", "--remove", "--yes", status=1).stderr
    store.chmod(0o755)


@scenario()
def mounted_settings(box):
    """A file that is bind-mounted, as in a container, cannot be replaced by another."""
    before = start_over(box)
    mounts = " && ".join(f"mount --bind {path} {path}" for path in before)
    as_user = f"unshare --map-user={os.getuid()} --map-group={os.getgid()}"
    mounted = ("unshare", "--map-root-user", "--mount", "sh", "-c", f'{mounts} && exec {as_user} "$@"', "sh")
    for name in ("claude", "codex"):
        box.run(*mounted, "sotbus", "hooks", "install", name, "--yes")
        assert "sotbus@" in box.run(name, "plugin", "list", "--json").stdout
        box.run(*mounted, "sotbus", "hooks", "remove", name)
    assert contents(before) == before


@scenario()
def invalid_settings_of_one_agent(box):
    claude, _ = start_over(box)
    claude.write_text('{"model": "opus",}')
    assert "setup failed for claude\n" in box.run("sotbus", "setup", "--yes", status=1).stderr
    assert claude.read_text() == '{"model": "opus",}'
    box.start(Codex).check_wake()


@scenario()
def doctor_disabled_hooks(box):
    claude, codex = (box.home.path / name for name in SETTINGS)
    codex.write_text(codex.read_text() + "\n[features]\nhooks = false\n")
    assert "features.hooks" in hooks_check(box)["text"]
    claude.write_text(json.dumps(json.loads(claude.read_text()) | {"disableAllHooks": True}))
    assert "disableAllHooks" in hooks_check(box)["text"]
    box.hooks_reviewed = True  # Codex does not ask
    for kind in (Claude, Codex):
        box.launch(kind).take_turn()
    assert not box.live_handles()


@scenario()
def permission_rules(box):
    """In manual mode, every command that no rule allows opens a dialog."""
    agent = box.start(Claude, "--permission-mode", "manual")
    agent.check_wake()
    agent.begin_turn()
    assert "delivered" in agent.run(f"sotbus send person@{box.node_name} 'by command'")
    assert "delivered" in agent.tool("send", to="person", text="by tool")
    agent.end_turn()
    for command in ("spawn . -- true", "service run guard -- true", "export mail.txt", "keys"):
        agent.begin_turn()
        agent.respond({"run": f"sotbus {command}"})
        agent.terminal.answer("Do you want to proceed?", "Escape")
        agent.expect_idle()


@scenario()
def codex_is_sandboxed(box):
    """Guard the premise of the other scenarios: Codex's shell cannot write to the comm folder."""
    agent = box.start(Codex)
    agent.begin_turn()
    agent.run("touch inside ~/.sot-comm/outside")
    assert (box.home.project / "inside").exists()
    assert not (box.home.path / ".sot-comm/outside").exists()


@scenario()
def doctor_healthy(box):
    agents = [box.start(Claude), box.start(Codex)]
    wait_until(lambda: box.json("node")["watchers"], "the watcher connects")
    assert not problems(box)
    for agent in agents:
        agent.check_wake()


@scenario()
def doctor_missing_node(box):
    box.start(Claude)
    with box.node_down():
        assert "node" in problems(box)


@scenario()
def doctor_missing_watcher(box):
    agent = box.start(Claude)
    wait_until(lambda: box.json("node")["watchers"], "the watcher connects")
    for pid in box.run("pgrep", "-f", "hook wait").stdout.split():  # the sandbox has its own process table
        os.kill(int(pid), signal.SIGKILL)
    wait_until(lambda: not box.json("node")["watchers"], "the watcher disconnects")
    assert agent.handle in problems(box)
    agent.take_turn()
    agent.check_wake()


@scenario()
def doctor_missing_plugin(box):
    box.start(Codex)
    box.reconfigure('plugins = ["claude"]')
    assert "codex" in problems(box)
