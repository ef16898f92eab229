"""The label that follows from the names which an agent reports for its conversation."""

import pytest

from sotbus.client.session.record import Record


@pytest.mark.parametrize(
    ("reported", "label"), [("reviewer", "design"), ("", "design"), ("实验", "design"), ("tester", "tester")]
)
def test_a_registered_label_lasts_until_the_agent_reports_another_usable_name(reported, label):
    record = Record()
    record.names.rename("reviewer")
    record.names.label = "design"
    record.names.rename(reported)
    assert record.names.label == label


@pytest.mark.parametrize(("reported", "label"), [("", "reviewer"), ("实验", ""), ("tester", "tester")])
def test_a_new_name_replaces_the_label_of_the_previous_one(reported, label):
    record = Record()
    record.names.rename("reviewer")
    record.names.rename(reported)
    assert record.names.label == label
