"""What commands and the node do with the settings of a third-party plugin, and what they say if it is passed over."""

import json
import sys

import pytest
from support.distributions import lay_out
from support.plugin.catalog import resolve
from support.world import EXT4, MACHINE

from sotbus.admin.link import transports
from sotbus.config import loader
from sotbus.errors import ConfigError
from sotbus.folder.lock.managers import choose
from sotbus.machine.mounts import find_mount
from sotbus.plugin import unused_locks
from sotbus.plugin.catalog import DEFAULTS
from sotbus.plugin.manager import Plugins

FUSE = "21 1 0:50 / / rw - fuse.sshfs me@filer:/ rw\n"

SETTINGS = """
from dataclasses import dataclass
from sotbus.api import hookimpl

@dataclass(frozen=True)
class Settings:
    server: str

@hookimpl
def sotbus_settings():
    return Settings
"""

LOCKS = """
import os
from sotbus.api import FlockManager, hookimpl

class Vault(FlockManager):
    def hold(self, path, exclusive, bound_s):  # like a server's locks, these exclude no other kind
        if self.identity == "vault down":
            raise OSError("no answer")
        open(path, "a").close()
        return super().hold(os.path.expanduser(f"~/{os.path.basename(path)}"), exclusive, bound_s)

@hookimpl
def sotbus_lock_manager(settings):
    if settings.server == "broken":
        raise RuntimeError("no such server")
    return None if settings.server == "elsewhere" else Vault(f"vault {settings.server}")
"""

TRANSPORT = """
from sotbus.api import Addresses, LinkMethod

@hookimpl
def sotbus_pairing(settings):
    return LinkMethod(needs_key=settings.server == "keyed")

@hookimpl
def sotbus_addresses(settings):
    return Addresses("vault", "vault:SERVER", str, own=f"vault:{settings.server}")
"""

ONE = "[sotbus]\nvault = vault_hooks\n"
TWO = f"{ONE}[sotbus.lock_managers]\nvault = vault_locks\n"

LAYOUTS = {
    "one module": (ONE, SETTINGS + LOCKS, ""),
    "settings in the main module": (TWO, SETTINGS, LOCKS),
    "settings beside the lock manager": (TWO, "", SETTINGS + LOCKS),
}
each_layout = pytest.mark.parametrize("layout", LAYOUTS)


@pytest.fixture
def install(world, monkeypatch):
    def lay(points, hooks, locks=""):
        lay_out(world.base / "site", "vault", points, vault_hooks=hooks, vault_locks=locks)
        monkeypatch.syspath_prepend(world.base / "site")

    yield lay
    for module in ("vault_hooks", "vault_locks"):
        sys.modules.pop(module, None)


def configure(world, plugins, server="a:1", key="plugins"):
    """Write a config file, and return the settings of the box."""
    (folder := world.base / ".config/sotbus").mkdir(parents=True, exist_ok=True)
    table = f'[plugin.vault]\nserver = "{server}"\n' if server else ""
    (folder / "vm.toml").write_text(f"{key} = {json.dumps(plugins)}\n{table}")
    return loader.read(str(folder / "vm.toml"), "vm")[0]


def run(world, *words):
    return world.sotbus("a", *words, env={"PYTHONPATH": str(world.base / "site")})


def identity(config):
    factories = resolve(config.plugins, pytest.fail, config=config)
    return choose(find_mount("/", FUSE), MACHINE, factories, plugins=DEFAULTS).identity


@pytest.mark.quick
@pytest.mark.never_rerun
@each_layout
def test_a_lock_manager_gets_its_settings_and_the_node_accepts_them(world, install, layout):
    install(*LAYOUTS[layout])
    config = configure(world, ["filesystem", "vault"])
    assert identity(config) == "vault a:1"
    assert Plugins.configured(config, pytest.fail).settings["vault"].server == "a:1"


@pytest.mark.never_rerun
@each_layout
def test_without_its_settings_no_other_lock_is_taken_instead(world, install, layout):
    install(*LAYOUTS[layout])
    with pytest.raises(ConfigError, match=r"vm.toml:1: \[plugin.vault\] is missing the key 'server'"):
        identity(configure(world, ["filesystem", "vault"], server=""))


def test_a_hook_that_takes_no_settings_needs_neither_them_nor_the_main_module(world, install):
    earlier = LOCKS.partition("(settings)")[0] + "(mount, machine_id):\n    return FlockManager('vault')\n"
    install(TWO, "raise ImportError('slow')", SETTINGS + earlier)
    assert identity(configure(world, ["vault"], server="")) == "vault"


@pytest.mark.never_rerun
@pytest.mark.slow
def test_commands_and_the_probes_of_doctor_lock_with_the_settings(world, install):
    install(TWO, SETTINGS, LOCKS)
    configure(world, ["vault"], key="extra_plugins")
    world.mountinfo.write_text(FUSE)
    for words in (["init"], ["join", "--name", "a"], ["send", "@a", "hello"]):
        assert (done := run(world, *words)).returncode == 0, done.stderr
    assert (world.home / "inbox-lock-manager").read_text().startswith("vault a:1\n")
    done = run(world, "doctor", "--probe")
    assert done.returncode == 0, done.stdout


@pytest.mark.never_rerun
@pytest.mark.slow
def test_a_lock_server_that_is_down_is_named_by_doctor_and_by_a_reader(world, install):
    install(TWO, SETTINGS, LOCKS)
    configure(world, ["vault"], server="down")
    world.mountinfo.write_text(FUSE)
    run(world, "join", "--name", "a")
    for path in (world.inbox("a"), world.home / "inbox/a.lock"):
        path.write_text("\n")
    assert "failed (no answer)" in run(world, "poll").stdout
    [check] = [line for line in run(world, "doctor").stdout.splitlines() if "lock-manager " in line[:30]]
    assert check.split()[0] == "fault"
    assert "plugin 'vault' (vault-dist 1.0) cannot take a lock: no answer" in check


@pytest.mark.never_rerun
@pytest.mark.parametrize(
    ("plugins", "server", "mounts", "said", "is_warning"),
    [
        (["vault", "filesystem"], "a:1", EXT4, "on ext4, where sot-comm fixes the lock", True),
        (["vault"], "a:1", EXT4, "on ext4, where sot-comm fixes the lock", True),
        (["filesystem", "vault"], "a:1", EXT4, "on ext4, where sot-comm fixes the lock", False),
        (["filesystem", "vault"], "broken", FUSE, None, False),
        (["vault", "filesystem"], "elsewhere", EXT4, None, False),
        (["filesystem", "vault"], "a:1", FUSE, None, False),
        (["nfs", "filesystem"], "", EXT4, None, False),
    ],
)
def test_a_lock_manager_that_is_passed_over_is_named(world, install, plugins, server, mounts, said, is_warning):
    install(TWO, SETTINGS, LOCKS)
    world.mountinfo.write_text(mounts)
    found = unused_locks.find(configure(world, plugins, server), world.box(), world.folder.inboxes)
    assert [(plugin.plugin, said in plugin.text, bool(plugin.remedy)) for plugin in found] == (
        [("vault", True, is_warning)] if said else []
    )


@pytest.mark.never_rerun
def test_doctor_and_plugins_say_why_a_lock_manager_is_unused(world, install):
    install(TWO, SETTINGS, LOCKS)
    configure(world, ["vault", "filesystem"])
    run(world, "init")
    said = "the lock manager of the plugin 'vault' is not used: the comm folder is on ext4"
    listed, examined = run(world, "plugins"), run(world, "doctor")
    assert (listed.returncode, examined.returncode) == (0, 0)
    assert f"warning: {said}" in listed.stderr
    assert [line.split()[:2] for line in examined.stdout.splitlines() if said in line] == [["warning", "lock-manager"]]


@pytest.mark.parametrize("key", ["plugins", "extra_plugins"])
def test_a_misspelt_name_in_plugins_is_blamed_and_not_the_table(world, install, key):
    install(ONE, SETTINGS)
    configure(world, ["valut"], key=key)
    for words in (["list"], ["keys", "show"], ["node"]):
        said = run(world, *words).stderr
        assert "'valut', which is not installed; did you mean 'vault'" in said
        assert "no effect" not in said


def test_link_says_what_to_write_for_a_required_setting_and_where(world, install):
    install(ONE, SETTINGS + TRANSPORT)
    config = configure(world, ["filesystem"], server="")
    with pytest.raises(ConfigError, match="lacks required settings on vm") as caught:
        transports.load("vault", config, "vm")
    assert f"server = <a quoted string> under a new header [plugin.vault] in {config.own_path}" in caught.value.hint
    assert transports.load("vault", configure(world, []), "vm").own_address == "vault:a:1"


def test_keys_show_needs_no_key_unless_a_transport_does(world, install):
    install(ONE, SETTINGS + TRANSPORT)
    configure(world, ["ssh", "vault"])
    shown = json.loads(run(world, "keys", "show", "--json").stdout)
    assert (shown["public_key"], shown["trust"][4:]) == (None, ["--via", "vault", "--address", "vault:a:1"])
    configure(world, ["ssh"], server="")
    done = run(world, "keys", "show")
    assert (done.returncode, done.stderr) == (0, "")
    assert "--via ssh --allow" in done.stdout
    configure(world, ["ssh", "vault"], server="keyed")
    assert "sotbus keys new" in run(world, "keys", "show").stderr


@pytest.mark.never_rerun
@pytest.mark.slow
@pytest.mark.parametrize("is_used", [False, True])
def test_the_node_locks_with_the_settings_or_logs_why_not(nodes, is_used):
    lay_out(site := nodes.base / "site", "vault", TWO, vault_hooks=SETTINGS, vault_locks=LOCKS)
    config = configure(nodes, ["vault", "filesystem"])
    nodes.mountinfo.write_text(EXT4 + FUSE.replace("21 1 0:50 / /", f"99 21 0:50 / {nodes.home}") * is_used)
    node = nodes.serve(env={"PYTHONPATH": str(site), "SOTBUS_CONFIG": config.path})
    assert (nodes.home / "inbox-lock-manager").read_text().startswith("vault a:1\n") is is_used
    node.end()
    assert [event["plugin"] for event in node.events("lock manager unused")] == ([] if is_used else ["vault"])
