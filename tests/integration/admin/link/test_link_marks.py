"""``keys trust`` with ``--roaming`` and ``--targets``. tests/netns/test_lab_settings.py has several Unix users."""

import pytest
from support.config_files import load_config
from support.setup_home import setup_home

from sotbus.config import peers

KEY = "1" * 40
TRUST = ("keys", "trust", "bob.lab")
ENTRY = (KEY, "--allow", "send", "--address", "tcp://127.0.0.1:1")


@pytest.fixture
def home(tmp_path):
    with setup_home(tmp_path) as home:
        yield home


def marks(home):
    return load_config(home.config).roaming


@pytest.mark.quick
def test_a_mark_outlasts_edits_but_not_its_entry(home):
    home.write(".config/sotbus/vm.toml", "")
    home.run(*TRUST, *ENTRY, "--roaming")
    home.run(*TRUST, "2" * 40, "--replace")
    assert marks(home) == ("bob.lab",)
    home.run(*TRUST, "--remove")
    assert home.config.read_text() == ""


def test_a_mark_without_an_entry_does_not_revive(home):
    home.write(".config/sotbus/vm.toml", '[link]\nroaming = ["bob.lab", "cy.lab"]\n')
    home.run(*TRUST, *ENTRY)
    assert marks(home) == ("cy.lab",)


def test_an_own_box_takes_no_mark(home):
    home.run(*TRUST, *ENTRY, "--same-user", "--roaming", status=1)
    assert not home.config.with_suffix(".peers.toml").exists()


@pytest.mark.quick
def test_a_bare_target_gets_a_warning_before_its_program_has_run_and_no_right(home):
    assert "@gpuq,@review" in home.run(*TRUST, *ENTRY, "--targets", "gpuq,@review")
    [entry] = peers.read(str(home.config.with_suffix(".peers.toml")))
    assert entry.targets == ("gpuq", "@review")


@pytest.mark.quick
@pytest.mark.parametrize("target", ["@review", "scope@desk"])
def test_a_target_that_names_nobody_gets_a_warning(home, target):
    assert f"cannot reach {target}" in home.run(*TRUST, *ENTRY, "--targets", target)


@pytest.mark.slow
def test_a_registered_service_and_the_inbox_get_no_warning(home):
    home.run("setup", "--yes")
    home.run("join", "--name", "guard")
    assert "@guard" in home.run(*TRUST, *ENTRY, "--targets", "Guard,human")
    home.run("service", "register", "guard", "--token")
    assert "--targets" not in home.run(*TRUST, "--targets", "Guard,human")
    assert "--targets" not in home.run("doctor", status=None)
    assert "\ntargets     " in home.run(*TRUST, "--allow", "reply,list")
    assert "\ntargets     " not in home.run(*TRUST, "--targets", "")
