"""The label that follows from the names which an agent reports for its conversation."""

import pytest

from sotbus.client.session.given_name import note_name
from sotbus.client.session.record import Record


@pytest.mark.parametrize(
    ("reported", "label"), [("reviewer", "design"), ("", "design"), ("实验", "design"), ("tester", "tester")]
)
def test_a_registered_label_lasts_until_the_agent_reports_another_usable_name(reported, label):
    record = Record()
    note_name(record, "reviewer")
    record.label = "design"
    note_name(record, reported)
    assert record.label == label


@pytest.mark.parametrize(("reported", "label"), [("", "reviewer"), ("实验", ""), ("tester", "tester")])
def test_a_new_name_replaces_the_label_of_the_previous_one(reported, label):
    record = Record()
    note_name(record, "reviewer")
    note_name(record, reported)
    assert record.label == label
