"""Edits of ``config.toml`` after a command has written ``<host>.toml``."""

import json
import os

import pytest
from support.cli.keys import folder

from sotbus.cli.init import template
from sotbus.cli.main import main
from sotbus.config import common_file, editing
from sotbus.doctor.checks.common_config import common_config
from sotbus.doctor.place import Place
from sotbus.machine.box import Box

__all__ = ["folder"]

BOX = Box("vm", "vm", "0" * 32, None)
ORIGINAL = 'topology.hub = "gpu"\nmail.max_held = 5\n'


@pytest.fixture
def files(folder):
    """The common file, and the host's copy with the settings that setup adds."""
    folder.mkdir()
    common, own = folder / "config.toml", folder / "vm.toml"
    common.write_text(ORIGINAL)
    common_file.copy(str(common), str(own))

    def set_up(config):
        config.set(("node", "state"), "/local/state")
        config.set(("wake", "budget"), 30)
        config.enable("tmux")

    editing.edit(str(own), str(folder / "vm.supplement.toml"), set_up)
    return common, own


def missed(own):
    found = common_file.missed_edit(os.environ, own.stem, str(own))
    return found.text.partition(" changed")[0] if found else ""


@pytest.mark.parametrize(
    ("in_common", "in_own", "expected"),
    [
        (("", ""), ("", ""), ""),
        (("= 5", "= 5  # a comment"), ("", ""), ""),
        (("= 5", "= 6"), ("", ""), "mail.max_held"),
        (("= 5", "= 6"), ("= 5", "= 6"), ""),
        (("= 5", "= 6"), ("= 5", "= 7"), ""),
        (("", ""), ("= 5", "= 7"), ""),
        (("", ""), ("mail.max_held = 5", ""), ""),
        (("mail.max_held = 5", ""), ("", ""), "mail.max_held"),
        (("mail.max_held = 5", ""), ("mail.max_held = 5", ""), ""),
        (("= 5", "= 5\nwake.budget = 3"), ("", ""), "wake.budget"),
        (("= 5", "= 5\nwake.budget = 30\nwake.hook = true\nnode.state = '/x'"), ("", ""), ""),
        (("= 5", "= 5\nplugins = ['filesystem']"), ("", ""), "plugins"),
        (("= 5", "= 6\nwake.hook = false"), ("= 5", "= 6"), "wake.hook"),
    ],
)
def test_only_an_edit_that_would_have_applied_is_reported(files, in_common, in_own, expected):
    for path, change in zip(files, (in_common, in_own), strict=True):
        path.write_text(path.read_text().replace(*change))
    assert missed(files[1]) == expected


def test_a_file_from_init_misses_a_later_common_file_and_one_of_the_user_does_not(files):
    _, own = files
    own.write_text(template("reference.toml"))
    assert missed(own) == "topology.hub, mail.max_held"
    own.write_text(template("hub.toml"))
    assert missed(own) == ""


def test_a_host_of_a_pool_is_told_of_the_first_hosts_file(files, folder):
    common, own = files
    common.write_text(ORIGINAL.replace("5", "6"))
    lists = {name: [] for name in ("agents", "job_variables", "job_cgroups")}
    fields = {"hosts": "*", "first": "vm", "stamp": "1", "node": {}, "systemd": True, "permissions": True}
    fields["node"] = {"command": ["sotbus"], "environ": {}, "place": {}}
    (folder / "pool.json").write_text(json.dumps({"version": 1} | fields | lists))
    (folder / "pool").mkdir()
    for path in ("pool/ws.toml", "ws.toml"):
        (folder / path).touch()
    assert str(own) in common_file.missed_edit(os.environ, "ws", str(folder / "ws.toml")).remedy


@pytest.mark.parametrize(("text", "named"), [(ORIGINAL.replace("5", "6"), "mail.max_held"), ("[", "config.toml")])
def test_config_check_and_doctor_warn_until_the_first_line_is_deleted(files, capsys, text, named):
    common, own = files
    common.write_text(text)
    for is_warned in (True, False):
        assert main(["config", "check"], BOX) == 0
        assert (named in capsys.readouterr().err) == is_warned
        check = common_config(Place(None, BOX, config_path=str(own), plugins=str))
        assert (check.status, named in check.text and bool(check.remedy)) == ("ok", is_warned)
        own.write_text(own.read_text().partition("\n")[2])
