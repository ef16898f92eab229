"""The supplement: a second config file, for what older releases refuse in the first."""

import json

import pytest
import tomli
from support.setup_home import setup_home

from sotbus.config import editing, loader
from sotbus.errors import ConfigError


@pytest.fixture
def home(tmp_path):
    with setup_home(tmp_path) as home:
        home.write(home.config, f'[box]\nmachine_id = "{"a" * 32}"\n')
        yield home


def load(home, config, supplement):
    home.write(home.config, config)
    home.write(home.supplement, supplement)
    return loader.load_own(home.environ, "vm")


@pytest.mark.quick
def test_the_config_wins_key_by_key_and_plugins_are_appended(home):
    config = load(
        home,
        'plugins = ["nfs", "zmq"]\n[wake]\nbudget = 5\n[plugin.zmq]\nheartbeat_s = 1\n',
        'plugins = ["ssh", "zmq"]\n[wake]\nbudget = 30\ntext = true\n[plugin.zmq]\nheartbeat_s = 9\nlisten = "x"\n',
    )
    assert (config.plugins, config.wake_budget, config.wake_text) == (("nfs", "zmq", "ssh"), 5, True)
    assert config.plugin_tables == {"zmq": {"heartbeat_s": 1, "listen": "x"}}
    assert load(home, "", 'plugins = ["ssh"]').plugins == (*loader.DEFAULT_PLUGINS, "ssh")
    home.config.unlink()
    assert loader.load_own(home.environ, "vm").plugins[-1] == "ssh"


@pytest.mark.parametrize(
    ("config", "expected"),
    [("vm.toml", "vm"), ("config.toml", "vm"), ("lab.toml", "lab.vm"), ("gpu.toml", "gpu")],
)
def test_each_host_has_its_own_supplement_beside_the_config(tmp_path, config, expected):
    (tmp_path / "gpu.supplement.toml").touch()
    assert loader.supplement_file({}, "vm", str(tmp_path / config)) == f"{tmp_path}/{expected}.supplement.toml"


@pytest.mark.parametrize("text", ["later = 1", "[later]\nkey = 1", "[wake]\nlater = 1", "[plugin.later]\nkey = 1"])
def test_only_the_supplement_may_have_unknown_keys(home, text):
    [ignored] = load(home, "", text).ignored
    assert (ignored.file, "later" in ignored.text) == (str(home.supplement), True)
    with pytest.raises(ConfigError, match=r"vm\.toml:\d: .*later"):
        load(home, text, text)


@pytest.mark.parametrize("text", ["\n[wake", "[wake]\nbudget = 'x'", "\nplugins = 'zmq'", "\nwake = 1"])
def test_an_invalid_value_in_the_supplement_is_an_error_with_its_file_and_line(home, text):
    with pytest.raises(ConfigError, match=r"vm\.supplement\.toml:2: "):
        load(home, "[comm]\nlock_wait_s = 1", text)


def test_a_key_is_edited_where_it_is_set_and_a_new_one_is_hidden_from_older_releases(home):
    def change(config):
        for keys in (("node", "autostart"), ("wake", "text"), ("topology", "hub")):
            config.set(keys, "new")
        config.enable("ssh")

    home.write(home.config, "[node]\nautostart = true\n")
    editing.edit(str(home.config), str(home.supplement), change)
    assert tomli.loads(home.config.read_text()) == {"node": {"autostart": "new"}, "topology": {"hub": "new"}}
    assert tomli.loads(home.supplement.read_text()) == {"plugins": ["ssh"], "wake": {"text": "new"}}


def test_remove_takes_back_what_setup_wrote_and_keeps_the_same_keys_in_the_users_config(home):
    home.run("setup", "--yes")
    home.write(home.config, own := f"{home.config.read_text()}[wake]\ntext = true\nbudget = 5\n")
    home.run("setup", "--remove", "--yes")
    assert (home.config.read_text(), home.supplement.exists()) == (own, False)


def test_show_names_the_file_of_each_value(home):
    load(
        home, "[wake]\nbudget = 5\n", 'plugins = ["ssh"]\n[wake]\nbudget = 30\ntext = true\n[plugin.ssh]\nconnect_s = 9'
    )
    rows = {row["setting"]: row for row in json.loads(home.run("config", "show", "--json"))["settings"]}
    names = ("wake.budget", "wake.text", "plugins", "plugin.ssh.connect_s")
    first, second = str(home.config), str(home.supplement)
    places = [(first, 2), (second, 4), (second, 1), (second, 6)]
    assert [(rows[name]["file"], rows[name]["line"]) for name in names] == places
    assert rows["wake.budget"]["note"] == f"overrides {second}:3"


def test_check_and_doctor_name_unknown_keys_without_failing(home):
    home.write(home.supplement, 'plugins = ["ssh"]\n[wake]\nbugdet = 3\n[plugin.ssh]\nlater_s = 1\n')
    for named in ((), (str(home.config),), (str(home.supplement),)):
        first, second = json.loads(home.run("config", "check", "--json", *named))
        assert (first["ok"], first["ignored"], second["ok"]) == (True, [], True)
        assert [problem["line"] for problem in second["ignored"]] == [3, 5]
    assert "did you mean 'budget'" in home.run("config", "check")
    check = home.check("config")
    assert (check["status"], "bugdet" in check["text"], "later_s" in check["text"]) == ("ok", True, True)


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
