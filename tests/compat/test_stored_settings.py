"""The config of each release, and the files that its setup wrote, mean the same to the working tree."""

import json

import pytest
from compat.machine import Session, admin
from support.agent_program import install_program
from support.tools import require_module
from support.zmq_ends import reserved

ON_A_MAC = """\
from sotbus.machine import macos
macos.machine_id = lambda: "0A1B2C3D-0000-4000-8000-00000000CAFE"
"""


def shown_settings(session):
    return json.loads(session("config", "show", "--json"))["settings"]


def stored_settings(session):
    """Return the value of each setting that comes from a file."""
    return {row["setting"]: row["value"] for row in shown_settings(session) if row["source"] == "file"}


def assert_kept(stored, session):
    """Check that each of these settings still has its value. Plugins may have been added."""
    values = {row["setting"]: row["value"] for row in shown_settings(session)}
    for name, value in stored.items():
        if name == "plugins":
            assert set(value) <= set(values[name])
        else:
            assert values[name] == value, name


@pytest.mark.since("882dd3d")
def test_each_setting_keeps_its_value_before_and_after_a_new_setup(release, machine):
    machine.config.write_text('plugins = ["filesystem", "tmux"]\n[node]\nuser = "ann"\nremember_days = 12\n')
    install_program(machine.bin, "claude")
    (machine.base / ".claude").mkdir()
    with admin(machine) as session:
        session("setup", "--yes", "--no-systemd")
        session("node", "stop")
        stored = stored_settings(session)
        assert "claude" in stored["plugins"]

        machine.upgrade()

        assert_kept(stored, session)
        session("setup", "--yes")
        assert_kept(stored, session)


@pytest.mark.since("b5dc04f", last="eefc4f33")
def test_setup_merges_the_supplement_into_the_hosts_file(machine):
    common = "[wake]\nretry = false\n"
    machine.config.write_text(common)
    supplement = machine.config.with_name("vm.supplement.toml")
    with admin(machine) as session:
        session("setup", "--yes", "--no-systemd")
        session("node", "stop")
        stored = stored_settings(session)
        text = supplement.read_text()

        machine.upgrade()

        session("setup", "--yes")
        assert_kept(stored, session)
    assert not supplement.exists()
    assert supplement.with_name(f"{supplement.name}.merged").read_text() == text
    assert machine.config.with_name("vm.toml").exists()
    assert machine.config.read_text() == common


@pytest.mark.since("ebf5243")
def test_a_new_node_notifies_the_stored_urls(machine, push_server):
    notify_after_upgrade(machine, f"json://{push_server.address}/topic")
    assert push_server.posts


@pytest.mark.since("b5dc04f")
def test_a_new_node_gets_the_variables_that_setup_saved(machine, push_server):
    with reserved() as unused:  # so a notification arrives only through the proxy
        notify_after_upgrade(
            machine, f"{unused.replace('tcp', 'json')}/topic", f"http_proxy=http://{push_server.address}"
        )
    assert push_server.address in machine.config.with_name("vm.setup.env").read_text()
    assert push_server.posts


def notify_after_upgrade(machine, url, variables=""):
    """Run the release's setup with this URL and these variables. Then have a new node send a test notification."""
    require_module("apprise", "apprise")
    machine.environ = {name: value for name, value in machine.environ.items() if not name.lower().endswith("_proxy")}
    machine.config.write_text('plugins = ["filesystem", "apprise"]\n')
    urls = machine.config.with_name("notify.urls")
    urls.touch(0o600)
    urls.write_text(f"{url}\n")
    with admin(machine) as session:
        session.begin(f"{variables} sotbus setup --yes --no-systemd")
        session.output()
        session("node", "stop")
        machine.upgrade()
        machine.serve()
        session("notify")


@pytest.mark.since("882dd3d")
@pytest.mark.parametrize("again", [False, True], ids=["at once", "after a new setup"])
def test_remove_undoes_the_setup_of_the_release(machine, again):
    install_program(machine.bin, "claude")
    settings = machine.base / ".claude/settings.json"
    settings.parent.mkdir()
    own = {"model": "opus", "permissions": {"allow": ["Bash(sotbus poll:*)"]}}
    settings.write_text(json.dumps(own))
    with admin(machine) as session:
        session("setup", "--yes", "--no-systemd")
        assert json.loads(settings.read_text()) != own
        session("node", "stop")
        machine.upgrade()
        if again:
            session("setup", "--yes")
        session("setup", "--remove", "--yes")
    assert json.loads(settings.read_text()) == own
    assert not (machine.base / ".claude/plugins/installed").exists()
    assert not list(machine.config.parent.glob("*.setup.json"))


@pytest.mark.since("a83383a")
def test_a_new_setup_keeps_the_choice_of_no_mcp(machine):
    install_program(machine.bin, "claude")
    (machine.base / ".claude").mkdir()
    servers = machine.base / ".local/share/sotbus/plugins/claude/sotbus/.mcp.json"
    with admin(machine) as session:
        session("setup", "--yes", "--no-systemd", "--no-mcp")
        session("node", "stop")

        machine.upgrade()

        session("setup", "--yes")
        assert not servers.exists()
        session("setup", "--yes", "--mcp")
        assert servers.exists()


@pytest.mark.since("b5dc04f")
def test_a_mac_keeps_its_saved_host_name(machine):
    session = Session(machine, "admin")
    session.python(f"{ON_A_MAC}macos.keep_host_name('Anns-Mac.local')")
    machine.upgrade()
    assert session.python(f"{ON_A_MAC}print(macos.kept_host_name())").strip() == "Anns-Mac.local"
