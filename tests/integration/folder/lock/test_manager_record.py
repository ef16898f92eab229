"""Tests of the lock manager record that need other processes."""

from __future__ import annotations

import multiprocessing

import pytest
from support.comm.manager_record import Folder, foreign
from support.system import running
from support.world import MACHINE, OTHER, World

from sotbus.comm import Folder as CommFolder
from sotbus.errors import FilingFailed
from sotbus.folder.lock import gate
from sotbus.folder.lock.gate import RecordOutcome, establish
from sotbus.folder.lock.manager_record import ManagerRecord

pytestmark = [
    pytest.mark.never_rerun,
    pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning"),
]

FORK = multiprocessing.get_context("fork")


@pytest.fixture
def folder(world: World) -> Folder:
    return Folder(world)


@pytest.mark.quick
@pytest.mark.slow_variants
@pytest.mark.spec("S66")
@pytest.mark.parametrize("machines", [1, 2])
def test_of_20_processes_exactly_one_creates_the_record(machines: int, folder: Folder) -> None:
    start = FORK.Barrier(20)
    answers = FORK.SimpleQueue()
    real_read = gate.read

    def work(number: int) -> None:
        asked: list[ManagerRecord | None] = []

        def read(folder: CommFolder) -> ManagerRecord | None:
            record = real_read(folder)
            if not asked:  # each has seen that there is none before any of them links
                asked.append(record)
                start.wait(60)
            return record

        gate.read = read
        machine = (MACHINE, OTHER)[number % machines]
        try:
            answers.put((machine, establish(folder.folder, folder.world.box(machine=machine), replace=True)))
        except FilingFailed as error:
            answers.put((machine, str(error)))

    processes = [FORK.Process(target=work, args=(number,)) for number in range(20)]
    with running(*processes, wait_s=60):
        pass
    assert [process.exitcode for process in processes] == [0] * 20
    got = [answers.get() for _ in processes]
    manager, writer = folder.path.read_text().splitlines()
    assert manager == f"local {writer}"
    assert got.count((writer, RecordOutcome.CREATED)) == 1
    assert got.count((writer, RecordOutcome.CURRENT)) == 20 // machines - 1
    for machine, answer in got:
        if machine != writer:
            assert answer == foreign(folder, manager, f"machine {writer}", f"local {machine}")
    assert folder.leaves() == {"inbox-lock-manager"}
