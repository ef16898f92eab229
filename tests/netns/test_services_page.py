"""The recipe of docs/services.md: its unit under a real ``systemd --user`` on ``rig``, and its askers on ``desk``."""

import json
import shlex
import sys

import pytest
from netns.boxes import wait_until
from support.doc_examples import code_blocks, page_section, write_files
from support.paths import ROOT

pytestmark = [pytest.mark.lab, pytest.mark.never_rerun]

TIMEOUT_S = 60

FROM_CRON = f'env -i HOME="$HOME" "$HOME/.local/bin/sotbus" ask --body --wait {TIMEOUT_S}s stage@rig'

INTERRUPTED = "error: stage stopped during this request. It may have partly run, and will not run again.\n"

DISPATCH = "        match request.text.split():\n"

EXTENDED_DISPATCH = f"""\
        import ctypes, os
        with open("begun", "a") as file:
            print(request.text, file=file)
        while os.path.exists("hold"):
            await asyncio.sleep(0.02)
{DISPATCH}\
            case ["crash"]:
                ctypes.string_at(0)
"""
"""The handler records each request, takes as long as the file ``hold`` exists, and can segfault."""


def install_recipe(shell, folder):
    """Install the page's files and its unit. ``folder`` is a scratch folder of the test."""
    for name in write_files((ROOT / "docs/services.md").read_text(), folder):
        code = (folder / name).read_text().replace(DISPATCH, EXTENDED_DISPATCH)
        shell.write(f"stage/{name}", code.replace("self.position +=", "self.position ="))  # each reply names its move
    (unit,) = code_blocks(page_section("services.md", "Keep it running"), "ini")
    shell.write(".config/systemd/user/stage.service", unit)
    shell.run(f"cd ~/stage && ln -s {shlex.quote(sys.prefix)} .venv && touch begun && grep -q ctypes stage.py")
    shell.run("sotbus setup --yes")


def show_unit(shell, name):
    return shell.run(f"systemctl --user show --value -p {name} stage").strip()


def list_begun(rig):
    return rig.run("cat begun").splitlines()


def find_stage(rows):
    """Return the service's row in a listing, or an empty one. In ``top``, the address may be that of its run."""
    found = [row for row in rows if row["address"] == "stage@ann.rig" or row.get("handle") == "stage"]
    assert len(found) <= 1, found
    return found[0] if found else {}


def read_top(shell):
    return find_stage(json.loads(shell.run("sotbus top --json"))["sessions"])


def wait_for_state(rig, desk, state):
    """Wait until the service's own box shows a state. Every other view must then agree."""
    wait_until(lambda: rig.run("sotbus service").split() == ["stage", state], f"the state {state}", TIMEOUT_S)
    for shell in (rig, desk):
        recipients = map(json.loads, shell.run("sotbus recipients --json").splitlines())
        assert find_stage(recipients).get("state") == state, shell.box.name
        assert read_top(shell).get("state") == state, shell.box.name


def start_asking(network, text):
    """Ask from a new shell on ``desk``, and return that shell."""
    asker = network.shell("desk")
    asker.start(f"{FROM_CRON} {shlex.quote(text)}")
    return asker


def check_other_host(desk):
    desk.run("systemctl --user enable --now stage")
    assert show_unit(desk, "ConditionResult") == "no"
    assert show_unit(desk, "ConditionTimestampMonotonic") != "0"  # the result is also "no" before any check
    assert (show_unit(desk, "ActiveState"), show_unit(desk, "ExecMainPID")) == ("inactive", "0")


def check_cron(desk):
    assert desk.run(".venv/bin/python client.py stage@rig 3") == "3.0\n"
    assert desk.run(f"{FROM_CRON} where") == "3\n"  # with nothing on standard error, which cron would mail
    assert desk.run(f"{FROM_CRON} 'move far' 2>errors", status=1) == ""
    assert desk.run("cat errors").startswith("error: ValueError: ")


def check_segfault(network, rig):
    rig.run(": >begun; touch hold")
    fatal = start_asking(network, "crash")
    wait_until(lambda: list_begun(rig) == ["crash"], "the start of the fatal request", TIMEOUT_S)
    others = {position: start_asking(network, f"move {position}") for position in (4, 5)}
    wait_until(lambda: read_top(rig).get("unread") == 3, "two requests behind it", TIMEOUT_S)
    rig.run("rm hold")

    assert fatal.finish(status=1) == INTERRUPTED
    for position, asker in others.items():
        assert asker.finish() == f"{position}\n"
    assert sorted(list_begun(rig)) == ["crash", "move 4", "move 5"]
    assert show_unit(rig, "NRestarts") == "1"


def check_restart(network, rig, desk):
    rig.run(": >begun")
    for position in (6, 7):
        assert desk.run(f"{FROM_CRON} 'move {position}'") == f"{position}\n"
    rig.run("touch hold")
    asker = start_asking(network, "move 8")
    wait_until(lambda: "move 8" in list_begun(rig), "the start of the long move", TIMEOUT_S)

    rig.run("systemctl --user restart stage")
    assert asker.finish(status=1) == INTERRUPTED
    rig.run("rm hold")
    assert list_begun(rig) == ["move 6", "move 7", "move 8"]


def check_stop(network, rig, desk):
    rig.run(": >begun; systemctl --user stop stage")
    assert show_unit(rig, "Result") == "success"
    wait_for_state(rig, desk, "down")
    asker = start_asking(network, "move 9")
    wait_until(lambda: read_top(rig).get("unread") == 1, "the waiting request", TIMEOUT_S)
    wait_for_state(rig, desk, "down")

    rig.run("systemctl --user start stage")
    assert asker.finish() == "9\n"
    assert list_begun(rig) == ["move 9"]
    wait_for_state(rig, desk, "up")


def test_every_asker_is_answered_across_a_segfault_a_restart_and_a_stop(network, tmp_path):
    rig, desk = network.managed_shell("rig"), network.managed_shell("desk")
    for shell in (rig, desk):
        install_recipe(shell, tmp_path / "page")
    desk.run("sotbus link rig --yes")
    check_other_host(desk)
    rig.run("systemctl --user enable --now stage")
    wait_for_state(rig, desk, "up")

    check_cron(desk)
    check_segfault(network, rig)
    check_restart(network, rig, desk)
    check_stop(network, rig, desk)
    for shell in (rig, desk):
        assert json.loads(shell.run("sotbus top --json"))["needs"] == []
