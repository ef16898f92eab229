"""The user's drop-in files follow the node's unit to its new name."""

import os

import pytest

from sotbus.admin.setup import drop_ins
from sotbus.admin.setup.plan import SetupPlan
from sotbus.admin.setup.record import SetupRecord
from sotbus.node import systemd


@pytest.fixture
def units(tmp_path):
    (tmp_path / "units").mkdir()
    return tmp_path / "units"


def write(folder, **files):
    folder.mkdir(exist_ok=True)
    for name, text in files.items():
        (folder / f"{name}.conf").write_text(text)
    return folder


def settings(folder):
    """The drop-ins' texts, in the order in which systemd applies them."""
    return [file.read_text() for file in sorted(folder.glob("*.conf"))]


def set_up(units, host="a", former=""):
    """Run the step, and return whether there was one."""
    record, plan = SetupRecord(f"{units.parent}/{host}.setup.json", unit=former and str(units / former)), SetupPlan()
    is_added = drop_ins.add_step(plan, record, f"{units}/sotbus-{host}.service")
    for step in plan.steps:
        step.apply()
    return is_added


@pytest.mark.parametrize(
    ("name", "recorded"),
    [("sotbus.service", "sotbus.service"), ("sotbus.service", "sotbus-a.service"), ("sotbus-old.service",) * 2],
    ids=["older release", "renamed by 0.3.0", "renamed host"],
)
def test_all_drop_ins_are_moved(units, name, recorded):
    (units / recorded).write_text(systemd.MARK)
    old = write(units / f"{name}.d", limits="one", override="two")
    (old / "override.conf").chmod(0o600)
    assert set_up(units, former=recorded)
    assert (settings(units / "sotbus-a.service.d"), old.exists()) == (["one", "two"], False)
    assert (units / "sotbus-a.service.d/override.conf").stat().st_mode & 0o777 == 0o600
    assert not set_up(units, former="sotbus-a.service")


def test_a_newer_drop_in_of_the_same_name_wins(units):
    write(units / "sotbus.service.d", override="old", same="same")
    new = write(units / "sotbus-a.service.d", override="new", same="same")
    set_up(units)
    assert settings(new) == ["old", "new", "same"]


def test_on_a_shared_home_each_host_gets_one_copy(units):
    write(units / "sotbus.service.d", override="one")
    for host in "ab":
        (units.parent / f"{host}.setup.json").touch()
    for host in "ab":
        assert set_up(units, host, "sotbus.service")
        assert settings(units / f"sotbus-{host}.service.d") == ["one"]
    (units / "sotbus-a.service.d/override.conf").unlink()
    assert not set_up(units, "a", "sotbus-a.service")


def test_the_drop_ins_of_another_hosts_unit_stay(units):
    (units / "sotbus.service").write_text(systemd.MARK)
    write(units / "sotbus.service.d", override="one")
    assert not set_up(units, former="sotbus-a.service")


@pytest.mark.parametrize("linked", ["sotbus.service.d", "sotbus.service.d/override.conf"])
def test_linked_dotfiles_stay_where_they_are(units, linked):
    dotfiles = write(units.parent / "dotfiles", override="one")
    link = units / linked
    link.parent.mkdir(exist_ok=True)
    link.symlink_to(os.path.relpath(dotfiles / "override.conf" if link.suffix == ".conf" else dotfiles, link.parent))
    set_up(units)
    assert settings(dotfiles) == ["one"]
    write(dotfiles, override="two")
    assert (settings(units / "sotbus-a.service.d"), set_up(units)) == (["two"], False)


def test_a_users_own_link_to_the_old_file_keeps_working(units):
    old, new = write(units / "sotbus.service.d", override="one"), write(units / "sotbus-a.service.d")
    (new / "override.conf").symlink_to(old / "override.conf")
    set_up(units)
    assert settings(new) == ["one"]
