"""The commands in a notice, as the person is shown them."""

import pytest

from sotbus.cli import output
from sotbus.top.needs import pasteable_text
from sotbus.wire.results import Message

TEXT = "run '{0} spawn --resume train', or cancel: {0} jobs cancel 7. sotbus jobs are tracked"


@pytest.mark.parametrize(
    ("sender", "called_as", "prefix"),
    [
        ("sotbus@ann.gpu", "", "sotbus on ann.gpu"),
        ("sotbus@ann.vm", "", "sotbus"),
        ("sotbus@ann.vm", "vm", "sotbus on vm"),
        ("sotbus@$(id)", "", "sotbus on BOX"),
        ("train@ann.gpu", "", "sotbus"),
    ],
)
def test_commands_run_on_the_box_that_sent_the_notice(monkeypatch, sender, called_as, prefix):
    monkeypatch.setattr(output, "called_as", called_as)
    message = Message({"from": sender, "text": TEXT.format("sotbus")})
    assert pasteable_text(message, "human@ann.vm") == TEXT.format(prefix)
