"""``sotbus setup`` where an agent exists only inside an editor's extension."""

import re
import shlex

import pytest
from support.agent_program import install_program
from support.setup_home import setup_home

from sotbus.admin.setup.agent_steps import find_agents
from sotbus.admin.setup.plan import SetupPlan
from sotbus.plugin.harnesses import installers

FOLDERS = {
    "claude": "anthropic.claude-code-{}-linux-x64/resources/native-binary",
    "codex": "openai.chatgpt-{}-linux-x64/bin/linux-x86_64",
}


def add_extension(home, name, version="2.9.0", editor=".vscode-server"):
    folder = home / editor / "extensions" / FOLDERS[name].format(version)
    folder.mkdir(parents=True)
    install_program(folder, name)
    return folder


@pytest.fixture
def home(tmp_path, monkeypatch):
    home = tmp_path / "ann's [home]"
    (home / "bin").mkdir(parents=True)
    monkeypatch.setenv("HOME", str(home))
    monkeypatch.setenv("PATH", str(home / "bin"))
    monkeypatch.delenv("XDG_DATA_HOME", raising=False)
    return home


@pytest.mark.parametrize("name", FOLDERS)
def test_setup_names_the_newest_executable_copy(home, name):
    add_extension(home, name, "2.9.0")
    newest = add_extension(home, name, "2.10.0", ".cursor")
    (add_extension(home, name, "2.11.0") / name).chmod(0o644)
    plan = SetupPlan()
    assert find_agents(plan) == []
    (note,) = plan.notes
    assert shlex.split(note.partition("run once: ")[2]) == [f"PATH=$PATH:{newest}", "sotbus", "setup"]


def test_without_an_extension_setup_says_to_install_an_agent(home):
    plan = SetupPlan()
    assert find_agents(plan) == []
    assert "Install one" in plan.notes[0]


def test_a_program_on_the_path_is_preferred(home):
    add_extension(home, "claude")
    install_program(home / "bin", "claude")
    (home / ".local/share/sotbus/plugins/claude").mkdir(parents=True)
    assert installers({"HOME": str(home)})["claude"].program == "claude"


def test_the_review_of_the_hooks_names_a_codex_that_starts(home):
    folder = add_extension(home, "codex")
    (home / ".local/share/sotbus/plugins/codex").mkdir(parents=True)
    notes = installers({"HOME": str(home)})["codex"].notes(changed=True)
    assert shlex.join([f"{folder}/codex", "--no-daemon"]) in notes[0]


@pytest.mark.slow
def test_the_advice_connects_the_agent_and_outlasts_an_update(tmp_path):
    with setup_home(tmp_path) as home:
        extension = add_extension(home.path, "claude").parents[1]
        advice = re.search("run once: (.*)", home.run("setup", "--yes"))[1]
        path = shlex.split(advice)[0].replace("PATH=$PATH", home.environ["PATH"])
        assert "plugin installed" in home.run("setup", "--yes", PATH=path)
        extension.rename(extension.with_name("anthropic.claude-code-2.10.0-linux-x64"))
        assert "Claude Code: no event yet" in home.run("doctor")
        again = home.run("setup", "--yes")
        assert "plugin up to date" in again
        assert "run once" not in again
