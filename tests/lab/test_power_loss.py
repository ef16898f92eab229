"""The plug is pulled in the middle of sends, joins and polls: whatever was acknowledged is there at the next boot."""

from __future__ import annotations

from pathlib import Path

import pytest
from lab import in_box_power
from lab.in_box_power import READER
from lab.power import PowerBox
from lab.power_rounds import rounds
from lab.power_scan import MOMENTS, scan_through_cuts

pytestmark = pytest.mark.lab

ROUNDS, SLOW_ROUNDS = 10, 100
MUTANT_ROUNDS = 3
"""Within how many rounds a mutant must be found; usual is one."""


def check_rounds(disk: Path, count: int) -> None:
    told, found = rounds(disk, count)
    assert not found["faults"]
    assert told.lines() > 10 * count
    assert len(told.joined) >= 2 * count
    assert len(told.shown) > count


def test_acknowledged_mail_survives_a_power_loss(lab_tools: None, tmp_path: Path) -> None:
    check_rounds(tmp_path / "disk", ROUNDS)


@pytest.mark.slow
def test_acknowledged_mail_survives_a_hundred_power_losses(lab_tools: None, tmp_path: Path) -> None:
    check_rounds(tmp_path / "disk", SLOW_ROUNDS)


def test_without_syncs_a_power_loss_loses_acknowledged_lines(lab_tools: None, tmp_path: Path) -> None:
    _, found = rounds(tmp_path / "disk", MUTANT_ROUNDS, "no_sync")
    assert [fault for fault in found["faults"] if fault.startswith(f"@{READER}: ") and fault.endswith("were filed")]


@pytest.mark.never_rerun
@pytest.mark.parametrize("workers", [1, 4])
@pytest.mark.parametrize("turns", [1, pytest.param(5, marks=pytest.mark.slow)])
def test_no_request_of_a_scan_begins_twice(lab_tools: None, tmp_path: Path, turns: int, workers: int) -> None:
    assert not scan_through_cuts(tmp_path / "disk", MOMENTS * turns, workers)


def test_the_registry_lock_of_a_box_that_lost_power_is_taken_over_at_the_next_boot(
    lab_tools: None, tmp_path: Path
) -> None:
    with PowerBox(tmp_path / "disk") as power:
        assert power.box.start(in_box_power.hold_registry_lock).note() == "held"
        power.pull_plug()
        power.boot()
        power.box.call(in_box_power.take_handles, names=["after"])
        found = power.box.call(in_box_power.check, filed={}, joined={}, shown=[])
        assert not found["faults"]
