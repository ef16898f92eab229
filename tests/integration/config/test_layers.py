"""A host's config file is read over the common one, and commands change only the host's."""

import json
import subprocess
import sys

import pytest
import tomli
from support.setup_home import setup_home

from sotbus.config import editing, loader
from sotbus.errors import ConfigError
from sotbus.folder.settings import config_pair

MACHINE = f'[box]\nmachine_id = "{"a" * 32}"\n'

UNKNOWN = ["later = 1", "[later]\nkey = 1", "[wake]\nlater = 1", "[plugin.later]\nkey = 1"]


@pytest.fixture
def home(tmp_path):
    with setup_home(tmp_path) as home:
        home.write(home.config, MACHINE)
        home.common = home.config.with_name("config.toml")
        yield home


def load(home, own, common, **options):
    home.write(home.config, own)
    home.write(home.common, common)
    return loader.load_own(home.environ, "vm", **options)


@pytest.mark.quick
def test_the_hosts_file_wins_key_by_key(home):
    config = load(
        home,
        "[wake]\nbudget = 5\n[plugin.zmq]\nheartbeat_s = 1\n",
        'plugins = ["nfs", "zmq"]\n[wake]\nbudget = 9\ntext = false\n[plugin.zmq]\nheartbeat_s = 9\nlisten = "x"\n',
    )
    assert (config.plugins, config.wake_budget, config.wake_text) == (("nfs", "zmq"), 5, False)
    assert config.plugin_tables == {"zmq": {"heartbeat_s": 1, "listen": "x"}}


@pytest.mark.quick
def test_extra_plugins_add_to_the_default_ones_and_to_each_other(home):
    assert load(home, 'extra_plugins = ["ssh"]', "").plugins == (*loader.DEFAULT_PLUGINS, "ssh")
    config = load(home, 'plugins = ["nfs"]\nextra_plugins = ["ssh", "nfs"]', 'extra_plugins = ["tmux", "ssh"]')
    assert config.plugins == ("nfs", "tmux", "ssh")


def test_a_host_that_lists_other_plugins_does_not_get_the_common_tables(home):
    config = load(home, 'plugins = ["nfs"]', 'plugins = ["nfs", "zmq"]\n[plugin.zmq]\nlisten = "x"')
    assert (config.plugins, config.plugin_tables) == (("nfs",), {})


@pytest.mark.parametrize(
    ("named", "own", "common"),
    [("vm", "vm", "config"), ("config", "vm", "config"), ("lab", "lab.vm", "lab")],
)
def test_a_named_config_has_a_file_for_each_host_too(tmp_path, named, own, common):
    paths = [tmp_path / f"{name}.toml" for name in (own, common)]
    assert config_pair(str(tmp_path / f"{named}.toml"), "vm") == tuple(map(str, paths))
    paths[0].write_text("wake.budget = 1")
    paths[1].write_text("wake.budget = 2\nwake.retry = false")
    config = loader.load_own({"SOTBUS_CONFIG": str(tmp_path / f"{named}.toml")}, "vm")
    assert (config.wake_budget, config.wake_retry) == (1, False)


def test_a_config_of_another_name_does_not_read_the_common_file(home):
    home.write(home.common, "wake.budget = 2")
    other = home.write(home.common.with_name("lab.toml"), "")
    assert loader.load_own(home.environ, "vm", str(other)).wake_budget == 30


@pytest.mark.parametrize("text", UNKNOWN)
def test_only_a_lenient_reader_ignores_an_unknown_key(home, text):
    [ignored] = load(home, "", text, lenient=True).ignored
    assert (ignored.file, "later" in ignored.text) == (str(home.common), True)
    with pytest.raises(ConfigError, match=r"config\.toml:\d: .*later"):
        load(home, "", text)


@pytest.mark.parametrize("text", ["\n[wake", "[wake]\nbudget = 'x'", "\nextra_plugins = 'zmq'", "\nwake = 1"])
def test_an_invalid_value_is_an_error_for_every_reader(home, text):
    with pytest.raises(ConfigError, match=r"config\.toml:2: "):
        load(home, "[comm]\nlock_wait_s = 1", text, lenient=True)


def test_an_edit_changes_only_the_hosts_file_and_copies_nothing(home):
    def change(config):
        config.set(("node", "autostart"), False)
        assert (config.enable("ssh"), config.enable("zmq")) == (True, False)

    def undo(config):
        config.discard(("node", "autostart"))
        config.disable("ssh")

    home.config.unlink()
    home.write(home.common, text := 'plugins = ["zmq"]\n[node]\nautostart = true\n')
    config = loader.load_own(home.environ, "vm")
    editing.edit(config, change)
    assert tomli.loads(home.config.read_text()) == {"extra_plugins": ["ssh"], "node": {"autostart": False}}
    editing.edit(config, undo)
    assert (home.config.exists(), home.common.read_text()) == (False, text)


@pytest.mark.quick
def test_the_node_follows_an_edit_of_the_common_file_after_setup_and_an_invitation(home):
    home.write(home.common, "[mail]\nmax_unread = 7\n")
    home.run("setup", "--yes")
    home.run("link", "--invite", "--address", "127.0.0.1")
    home.write(home.common, "[wake]\nretry = false\n")
    rows = {row["setting"]: row for row in json.loads(home.run("config", "show", "--json"))["settings"]}
    assert (rows["wake.retry"]["value"], rows["mail.max_unread"]["source"]) == (False, "default")
    assert "restarted" in home.run("setup", "--yes")


def test_removing_a_setup_leaves_only_the_common_file(home):
    home.config.rename(home.common)
    home.run("setup", "--yes")
    assert tomli.loads(home.config.read_text()) == {"node": {"autostart": True}}
    home.run("setup", "--remove", "--yes")
    assert (home.config.exists(), home.common.read_text()) == (False, MACHINE)


def test_a_node_set_up_with_the_common_file_is_still_started_once_the_host_has_its_own(home):
    home.config.unlink()
    home.write(home.common, f"{MACHINE}[node]\nautostart = true\n")
    home.run("setup", "--yes")
    assert not home.config.exists()
    home.write(home.config, "[wake]\nbudget = 5\n")
    home.run("node", "restart")
    assert json.loads(home.run("node", "--json"))["pid"] in home.nodes()


def test_show_and_path_name_the_file_of_each_value(home):
    load(home, "[wake]\nbudget = 5\n", 'extra_plugins = ["ssh"]\n[wake]\nbudget = 9\n[plugin.ssh]\nconnect_s = 9')
    rows = {row["setting"]: row for row in json.loads(home.run("config", "show", "--json"))["settings"]}
    names = ("wake.budget", "extra_plugins", "plugin.ssh.connect_s")
    own, common = str(home.config), str(home.common)
    assert [(rows[name]["file"], rows[name]["line"]) for name in names] == [(own, 2), (common, 1), (common, 5)]
    assert rows["wake.budget"]["note"] == f"overrides {common}:3"
    assert rows["plugins"]["value"][-1] == "ssh"
    states = {row["file"]: row["state"] for row in json.loads(home.run("config", "path", "--all", "--json"))}
    assert (states[own], states[common]) == ("read", "read")


def test_check_reads_another_hosts_file_over_the_common_one(home):
    home.write(home.common, 'extra_plugins = ["zmq"]')
    other = home.write(home.config.with_name("gpu.toml"), "[plugin.zmq]\nheartbeat_s = 1")
    home.write(other.with_suffix(".setup.json"), "{}")
    results = json.loads(home.run("config", "check", "--json", str(other)))
    assert [(result["file"], result["ok"]) for result in results] == [(str(other), True), (str(home.common), True)]


@pytest.mark.quick
def test_commands_and_the_node_refuse_an_unknown_key_that_hooks_and_programs_ignore(home):
    home.run("setup", "--yes")
    home.run("join", "--name", "a")
    home.write(home.common, 'extra_plugins = ["ssh"]\n[wake]\nlater = 1\n[plugin.ssh]\nlater_s = 1\n')
    for words in (("send", "@a", "x"), ("serve", "--check"), ("config", "check")):
        assert "has no key 'later'" in home.run(*words, status=1)
    program = "import sotbus; sotbus.send('a', 'from a program')"
    subprocess.run([sys.executable, "-c", program], env=home.environ, cwd=home.path, check=True)
    event = home.write("event.json", json.dumps({"session_id": "1" * 8, "cwd": str(home.path), "source": "startup"}))
    with event.open() as stdin:
        assert "later" not in home.run("hook", "start", "--harness", "claude", stdin=stdin)
    home.common.unlink()
    assert "from a program" in home.run("poll")


def test_a_plugin_that_is_not_installed_stops_only_the_node_and_what_sets_it_up(home):
    home.run("setup", "--yes")
    home.run("join", "--name", "a")
    nodes = home.nodes()
    home.write(home.config, f'plugins = ["mqtt", "filesystem"]\n{home.config.read_text()}[plugin.mqtt]\nhost = "x"\n')
    assert "without the plugin 'mqtt'" in home.run("send", "@a", "by handle")
    home.run("send", "a", "by address")
    shown = home.run("poll")
    assert ("by handle" in shown, "by address" in shown) == (True, True)
    home.run("run", "--", "/bin/true")
    for words in (("serve",), ("setup", "--yes"), ("node", "restart"), ("init",), ("config", "check")):
        assert "-m pip install <PACKAGE>" in home.run(*words, status=1)
    assert set(nodes) <= set(home.nodes())
    home.run("setup", "--remove", "--yes")
