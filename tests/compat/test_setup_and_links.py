"""What a release's setup and link wrote is used, updated and undone after an upgrade, and the reverse."""

import json
import os
import re
import shlex

import pytest
from compat import surface
from compat.installation import Installation
from compat.machine import Machine, Session, admin
from compat.releases import WORKING_TREE
from support.agent_program import install_program
from support.config_files import load_config
from support.world import until
from support.zmq_ends import reserved

LATER = pytest.mark.since("882dd3d")


@LATER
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
        machine.install(WORKING_TREE)
        if again:
            session("setup", "--yes")
        session("setup", "--remove", "--yes")
    assert json.loads(settings.read_text()) == own
    assert not (machine.base / ".claude/plugins/installed").exists()
    assert not list(machine.config.parent.glob("*.setup.json"))


def invite(session, *options):
    return re.search(r"sotbus link --accept (\S+)", session("link", "--invite", *options))[1]


@LATER
@pytest.mark.parametrize("upgraded", ["listener", "caller"])
def test_an_old_and_a_new_node_link_by_invitation_and_exchange_replies(release, tmp_path, upgraded):
    with (
        reserved() as address,
        Machine(tmp_path / "desk", release, "desk") as desk,
        Machine(tmp_path / "lab", release, "lab") as lab,
        admin(desk) as listener,
        admin(lab) as caller,
    ):
        from_listener = invite(listener, "--address", "127.0.0.1", "--port", address.rpartition(":")[2])
        from_caller = invite(caller, "--no-listen")
        (desk if upgraded == "listener" else lab).install(WORKING_TREE)
        listener("link", "--accept", from_caller, "--yes")
        caller("link", "--accept", from_listener, "--yes")
        for session in (listener, caller):
            session("join", "--name", "admin")

        for sender, recipient, host in ((caller, listener, "desk"), (listener, caller, "lab")):
            [question] = sender.json("send", f"admin@{host}", "which port?")
            [received] = until(lambda recipient=recipient: recipient.json("poll"))
            recipient("reply", received["sotbus"]["id"], "8080")
            assert [(one["msg"], one["sotbus"]["re"]) for one in sender.json("poll")] == [("8080", question["id"])]

        desk.install(WORKING_TREE)
        config = desk.config.with_name("desk.toml")
        assert load_config(config).plugin_tables
        listener("unlink", listener.json("peers")[0]["node"], "--yes")
        assert not load_config(config).plugin_tables  # only links.json says that the link opened the port


SCRIPT = """\
import trio, sotbus
async def main():
    async with sotbus.open_bus("script") as bus:
        await bus.send("@admin", "from the library")
trio.run(main)
"""


def test_a_release_in_its_own_venv_works_with_what_a_new_setup_and_link_write(release, tmp_path):
    with (
        reserved() as address,
        Machine(tmp_path / "desk", WORKING_TREE, "desk") as desk,
        Machine(tmp_path / "lab", WORKING_TREE, "lab") as lab,
        admin(desk) as listener,
        admin(lab) as caller,
    ):
        desk.add_program("squeue", "#!/bin/sh\n")
        desk.add_program("sacct", "#!/bin/sh\n")
        desk.add_program("ssh", '#!/bin/sh\nfor command; do :; done\nexec /bin/sh -c "$command"\n')
        listener("setup", "--yes", "--no-systemd", "--cluster", "hpc")
        from_listener = invite(listener, "--address", "127.0.0.1", "--port", address.rpartition(":")[2])
        listener("link", "--accept", invite(caller, "--no-listen"), "--yes")
        caller("link", "--accept", from_listener, "--yes")
        for machine, session in ((desk, listener), (lab, caller)):
            session("join", "--name", "admin")
            (venv := Installation(machine.base / "venv", machine.environ)).replace(release)
            old = Session(machine, "old", PATH=f"{venv.bin}:{os.defpath}")
            old("config", "check")
            old("join", "--name", "old")
            old("send", "@admin", "from the command")
            surface.python(old, SCRIPT)
            assert [message["msg"] for message in session.json("poll")] == ["from the command", "from the library"]
            session("send", "@old", "back")
            assert "back" in old("poll")


def add_ssh(machine, other):
    """Give a machine an ``ssh`` that runs its command on the other one."""
    environ = shlex.join(f"{name}={value}" for name, value in other.environ.items())
    script = f'[ "$1" != -G ] || exit 0\nfor command; do :; done\nexec env -i {environ} /bin/sh -c "$command"\n'
    machine.add_program("ssh", f"#!/bin/sh\n{script}")


@LATER
@pytest.mark.before("a83383a")
def test_a_release_links_as_a_peer_and_is_named_as_too_old_for_all_boxes(release, tmp_path):
    with (
        reserved() as address,
        Machine(tmp_path / "desk", WORKING_TREE, "desk") as desk,
        Machine(tmp_path / "lab", release, "lab") as lab,
        admin(desk) as ann,
        admin(lab) as bob,
    ):
        desk.config.write_text('[node]\nuser = "ann"\n')
        lab.config.write_text('[node]\nuser = "bob"\n')
        add_ssh(desk, lab)
        add_ssh(lab, desk)
        options = ("--peer", "--yes", "--address", "127.0.0.1", "--port", address.rpartition(":")[2])
        bob("link", "desk", "--no-listen", *options)
        ann.begin(f"! sotbus link lab --all-boxes {shlex.join(options)} 2>&1")
        assert "bob.lab is too old" in ann.output()

        (tmp_path / "lab.txt").write_text(bob("link", "--invite", "--no-listen"))
        assert "too old" in ann("link", "--accept-file", str(tmp_path / "lab.txt"), "--all-boxes", "--yes")
        bob("link", "desk", "--no-listen", *options)
        assert ann.json("peers")[0]["all_boxes"]
        bob("unlink", "desk", "--yes")
        assert "all_boxes" not in desk.config.with_name("desk.supplement.toml").read_text()
