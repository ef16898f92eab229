"""A stored supplement is read as part of the config, and merged without changing a setting."""

import json

import pytest
import tomli
from support.setup_home import setup_home

from sotbus.admin.setup import config_migrations
from sotbus.config import loader
from sotbus.errors import ConfigError

MACHINE = f'[box]\nmachine_id = "{"a" * 32}"\n'

SETUP_WROTE = '[node]\nautostart = true\n[wake]\ntext = true\nbudget = 30\nretry = true\n[human]\ninbox = "human"\n'

COPY_MARK = "# Copied from config.toml, which this host no longer reads. Hashes: 1\n"

KEY = "rq:rM>}U?@Lns47E1%kR.o@n%FcmmsL/@{H8]yf7"


@pytest.fixture
def home(tmp_path):
    with setup_home(tmp_path) as home:
        home.common = home.config.with_name("config.toml")
        home.supplement = home.config.with_name("vm.supplement.toml")
        home.merged = home.config.with_name("vm.supplement.toml.merged")
        yield home


def store(home, supplement, own=None, common=None):
    for path, text in ((home.supplement, supplement), (home.config, own), (home.common, common)):
        if text is not None:
            home.write(path, text)
    return loader.load_own(home.environ, "vm")


def settings(config):
    values = {key.path: getattr(config, key.attribute) for key in loader.KEYS if key.path != "extra_plugins"}
    return values | {"plugin": config.plugin_tables}


@pytest.mark.quick
@pytest.mark.parametrize("main", ["own", "common"])
def test_the_config_wins_plugins_are_appended_and_the_merge_changes_no_setting(home, main):
    text = 'plugins = ["nfs", "zmq"]  # mine\n[wake]\nbudget = 5\n[plugin.zmq]\nheartbeat_s = 1\n'
    stored = (
        'plugins = ["ssh", "zmq"]\n[wake]\nbudget = 9\ntext = false\n[plugin.zmq]\nheartbeat_s = 3\ndead_after_s = 9\n'
    )
    config = store(home, stored, **{main: text})
    assert (config.plugins, config.wake_budget, config.wake_text) == (("nfs", "zmq", "ssh"), 5, False)
    assert config.plugin_tables == {"zmq": {"heartbeat_s": 1, "dead_after_s": 9}}

    config_migrations.merge(config)
    assert settings(config.reread()) == settings(config)
    assert (home.supplement.exists(), home.merged.read_text()) == (False, stored)
    assert tomli.loads(home.config.read_text())["extra_plugins"] == ["ssh"]
    assert home.common.read_text() == text if main == "common" else "# mine" in home.config.read_text()
    assert config_migrations.merge(config.reread()) == []


@pytest.mark.quick
def test_the_supplement_stays_above_a_common_file_that_was_not_read_and_new_keys_are_named(home):
    config = store(
        home, "wake.budget = 9\nwake.retry = true", "", "wake.budget = 5\nwake.retry = false\nmail.max_unread = 7"
    )
    notes = config_migrations.merge(config)
    merged = config.reread()
    assert (merged.wake_budget, merged.wake_retry, merged.max_unread) == (9, True, 7)
    assert notes[-1].endswith("config.toml: mail.max_unread")


def test_unknown_keys_are_ignored_named_and_left_out(home):
    stored = 'plugins = ["ssh"]\n[wake]\nbugdet = 3\n[plugin.ssh]\nlater_s = 1\nconnect_s = 9\n[plugin.later]\n'
    config = store(home, stored, MACHINE)
    first, second = json.loads(home.run("config", "check", "--json"))
    assert (first["ok"], second["ok"], [problem["line"] for problem in second["ignored"]]) == (True, True, [3, 5, 7])
    notes = "\n".join(config_migrations.merge(config))
    assert all(key in notes for key in ("wake.bugdet", "plugin.ssh.later_s", "plugin.later"))
    assert config.reread().plugin_tables == {"ssh": {"connect_s": 9}}
    home.run("config", "check")


@pytest.mark.parametrize("text", ["\n[wake", "[wake]\nbudget = 'x'", "\nplugins = 'zmq'"])
def test_an_invalid_value_is_an_error_with_its_file_and_line(home, text):
    with pytest.raises(ConfigError, match=r"vm\.supplement\.toml:2: "):
        store(home, text)


@pytest.mark.quick
def test_after_setup_a_host_that_had_a_copy_follows_the_common_file(home):
    common = f"{MACHINE}[mail]\nmax_unread = 7\nmax_held = 8\n"
    store(home, SETUP_WROTE, COPY_MARK + common.replace("= 8", "= 9"), common)
    assert "vm.supplement.toml.merged" in home.run("setup", "--yes")
    assert "Copied" not in home.config.read_text()
    home.write(home.common, "[wake]\nretry = false\n[mail]\nmax_unread = 6\n")
    config = loader.load_own(home.environ, "vm")
    assert (config.wake_retry, config.max_unread, config.max_held, config.node_autostart) == (False, 6, 9, True)


def test_a_copy_keeps_nothing_of_the_common_file(home):
    common = 'plugins = ["filesystem", "zmq"]\n[topology]\nhub = "vm"\n[plugin.zmq]\nlisten = "tcp://*:7782"\n'
    config = store(home, SETUP_WROTE, COPY_MARK + common, common)
    config_migrations.merge(config)
    assert tomli.loads(home.config.read_text()) == {"node": {"autostart": True}}
    assert settings(config.reread()) == settings(config)


def test_the_generated_comments_show_todays_defaults_after_the_merge(home):
    comments = '[wake]\n# Retry. "sotbus setup" writes true.\n# retry = false\n# mine: retry = false\n'
    config_migrations.merge(store(home, "wake.retry = true", comments))
    assert home.config.read_text() == "[wake]\n# Retry.\n# retry = true\n# mine: retry = false\n"


def test_an_empty_supplement_stays_for_the_container_that_mounts_it(home):
    assert config_migrations.merge(store(home, "", MACHINE)) == []
    assert home.supplement.exists()


def test_a_second_supplement_does_not_replace_the_first_ones_backup(home):
    config_migrations.merge(store(home, "wake.budget = 1"))
    config_migrations.merge(store(home, 'plugins = ["ssh"]'))
    config = loader.load_own(home.environ, "vm")
    assert (home.merged.read_text(), config.wake_budget, config.plugins[-1]) == ("wake.budget = 1", 1, "ssh")


@pytest.mark.parametrize(
    ("named", "supplement", "target"),
    [("lab", "lab.vm", "lab.vm"), ("lab", "lab", "lab"), ("config", "vm", "vm")],
)
def test_the_supplement_of_a_named_config_goes_into_a_file_with_the_same_readers(tmp_path, named, supplement, target):
    (tmp_path / f"{named}.toml").write_text("")
    (tmp_path / f"{supplement}.supplement.toml").write_text("wake.budget = 1")
    config_migrations.merge(loader.load(str(tmp_path / f"{named}.toml"), "vm"))
    filled = {path.stem: tomli.loads(path.read_text()) for path in tmp_path.glob("*.toml") if path.read_text()}
    assert filled == {target: {"wake": {"budget": 1}}}


def test_keys_trust_revokes_a_grant_and_a_mark_in_an_unmerged_supplement(home):
    home.write(home.config, MACHINE)
    home.run("keys", "trust", "bob.fs", KEY, "--allow", "send")
    store(home, f'[link]\nroaming = ["bob.fs"]\n[link.all_boxes]\n"bob.fs" = "{KEY}"\n"cy.fs" = ""\n')
    assert "revoked" in home.run("keys", "trust", "bob.fs", "--remove")
    config = loader.load_own(home.environ, "vm")
    assert (config.all_boxes, config.roaming, home.supplement.exists()) == ({"cy.fs": ""}, None, False)
