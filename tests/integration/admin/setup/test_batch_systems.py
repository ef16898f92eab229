"""``sotbus setup`` enables the scheduler plugins that find their batch systems."""

import pytest
import tomli
from support.setup_home import setup_home

THIRD_PARTY = """\
from sotbus.api import hookimpl
from sotbus.testing import FakeScheduler

@hookimpl
def sotbus_scheduler():
    return FakeScheduler("pbs")
"""


@pytest.fixture
def home(tmp_path):
    with setup_home(tmp_path) as home:
        yield home


def install_slurm(home, folder):
    """Install a squeue that leaves a file behind if it is run, and return the variables that select it."""
    home.write(f"{folder}/squeue", '#!/bin/sh\n: > "$HOME/squeue-ran"\n').chmod(0o755)
    return {"PATH": str(home.path / folder)}


@pytest.mark.quick
def test_setup_adds_slurm_follows_its_changes_and_removes_it(home):
    before = f'# mine\n[box]\nmachine_id = "{"a" * 32}"\n'
    home.write(home.config, before)
    home.run("setup", "--yes")
    assert "slurm" not in home.config.read_text()

    shown = home.run("setup", "--yes", **install_slurm(home, "old"), SLURM_CONF="/opt/slurm.conf")
    assert 'enable the plugin "slurm"' in shown
    assert 'plugin.slurm.conf = "/opt/slurm.conf"' in shown
    config = tomli.loads(home.config.read_text())
    assert config["extra_plugins"] == ["slurm"]
    assert config["plugin"] == {"slurm": {"programs": str(home.path / "old"), "conf": "/opt/slurm.conf"}}

    assert "remove plugin.slurm.conf" in home.run("setup", "--yes", **install_slurm(home, "new"))
    assert tomli.loads(home.config.read_text())["plugin"] == {"slurm": {"programs": str(home.path / "new")}}

    home.run("setup", "--remove", "--yes")
    assert home.config.read_text() == before
    assert not (home.path / "squeue-ran").exists()


@pytest.mark.slow
def test_setup_keeps_the_users_values_and_asks_third_party_plugins(home):
    before = (
        f'plugins = ["filesystem", "slurm"]\n[box]\nmachine_id = "{"a" * 32}"\n[plugin.slurm]\nprograms = "/mine"\n'
    )
    home.write(home.config, before)
    home.write("site/sotbus_pbs.py", THIRD_PARTY)
    home.write("site/pbs-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: pbs\nVersion: 1\n")
    home.write("site/pbs-1.dist-info/entry_points.txt", "[sotbus]\npbs = sotbus_pbs\nbroken = no_such_module\n")
    environ = {"PYTHONPATH": str(home.path / "site"), "TEST_COLD": "1", **install_slurm(home, "slurm")}

    home.run("setup", "--yes", **environ, FAKE_SCHEDULER="1", SLURM_CONF_SERVER="ctl1")
    config = tomli.loads(home.config.read_text())
    assert (config["extra_plugins"], config["plugin"]) == (
        ["pbs"],
        {"slurm": {"programs": "/mine", "conf_server": "ctl1"}},
    )

    home.run("setup", "--remove", "--yes", **environ)
    assert home.config.read_text() == before
