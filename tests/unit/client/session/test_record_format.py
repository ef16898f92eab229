"""The flat file of a session's record. The vectors were written by the code from before records had parts."""

import json

import pytest
from support.paths import VECTORS

from sotbus.client.session import record as records
from sotbus.client.session.record import Record
from sotbus.client.session.states import FailureKind, PauseReason
from sotbus.plugin.defaults import shared_files
from sotbus.wire.activity import Activity

BLANK = (VECTORS / "records/blank.json").read_bytes()
FULL = (VECTORS / "records/full.json").read_bytes()
"""A record in which no field has its default, and no two numbers or texts are equal."""


@pytest.fixture
def read(tmp_path):
    def read(data):
        (tmp_path / "read.json").write_bytes(data if isinstance(data, bytes) else json.dumps(data).encode())
        return records.read(shared_files, str(tmp_path / "read.json"))

    return read


@pytest.fixture
def written(tmp_path):
    def written(record):
        records.write(shared_files, str(tmp_path / "written.json"), record)
        return (tmp_path / "written.json").read_bytes()

    return written


def test_the_stored_bytes_stay_the_same(read, written):
    assert written(Record()) == BLANK
    assert written(read(BLANK)) == BLANK
    assert written(read(FULL)) == FULL
    assert written(read(FULL).copy()) == FULL


def test_lists_and_kinds_have_their_types_in_memory(read):
    record = read(FULL)
    assert record.topics == ["type checks", " gpu"]
    assert record.budget.scheduled == ["scheduled-2", "scheduled-1"]
    assert record.lineage.follows == ["follows-2", "follows-1"]
    assert record.lineage.moved_from == ["moved_from-2", "moved_from-1"]
    assert record.turn.open_work == ["open_work-2", "open_work-1"]
    assert record.questions.reminded == ["reminded-2", "reminded-1"]
    assert record.turn.activity is Activity.BLOCKED
    assert record.budget.paused is PauseReason.SPENT
    assert record.failure.kind is FailureKind.LIMIT
    assert read(BLANK).topics == []


def test_an_unknown_kind_is_written_back(read, written):
    stored = json.loads(FULL) | dict.fromkeys(("activity", "paused", "failure", "own_retry", "restrictions"), "new")
    assert json.loads(written(read(stored))) == stored


def test_a_missing_key_has_its_default_and_an_unknown_one_is_dropped(read, written):
    read({}).handles["/project"] = "api"
    assert written(read({"new": [1]})) == BLANK


def test_a_value_of_another_type_makes_the_record_damaged(read):
    for key, default in json.loads(BLANK).items():
        for value in (None, True, 1, 1.5, "", [], {}):
            assert (read({key: value}) is None) == (type(value) is not type(default)), (key, value)


def test_an_item_of_another_type_makes_the_record_damaged(read):
    objects = {key: value for key, value in json.loads(FULL).items() if isinstance(value, dict)}
    for key, valid in objects.items():
        for item in (None, True, 1, 1.5, "", [], {}):
            is_valid = type(item) in map(type, valid.values())
            assert (read({key: valid | {"x": item}}) is not None) == is_valid, (key, item)


@pytest.mark.parametrize("data", [b"", b"[]", b"{", '{"label": "é"}'.encode(), b"[" * 100_000], ids=len)
def test_anything_but_an_ascii_object_is_damaged(read, data):
    assert read(data) is None


def test_a_copy_shares_nothing_that_can_change(read, written):
    record = read(FULL)
    copied = record.copy()
    for value in record.flatten().values():
        if isinstance(value, dict):
            value.clear()
    record.topics.clear()
    record.budget.resume()
    assert written(copied) == FULL
