"""Which states of the unit make a command start it. tests/netns/test_systemd.py has a real systemd."""

import pytest

from sotbus.client.session import unit_start
from sotbus.machine import user_manager

ENDED = {"ActiveState": "inactive", "InactiveExitTimestampMonotonic": "7", "UnitFileState": "enabled"}
WAITING = ENDED | {"ActiveState": "activating", "SubState": "auto-restart", "Result": "success"}


@pytest.mark.parametrize(
    ("state", "is_started"),
    [
        (WAITING, True),
        (WAITING | {"Job": "12"}, False),
        (WAITING | {"Result": "exit-code"}, False),
        (ENDED, False),
        (ENDED | {"InactiveExitTimestampMonotonic": "0"}, True),
        (ENDED | {"InactiveExitTimestampMonotonic": "0", "UnitFileState": "disabled"}, False),
        (ENDED | {"ActiveState": "failed", "ExecMainStatus": "78"}, True),
        (ENDED | {"ActiveState": "failed", "Result": "timeout", "ExecMainStatus": "9"}, False),
    ],
)
def test_a_unit_is_started_unless_the_user_stopped_it(monkeypatch, state, is_started):
    calls = []

    def systemctl(*words, **_):
        calls.append(words[0])
        return "".join(f"{name}={value}\n" for name, value in state.items())

    monkeypatch.setattr(user_manager, "systemctl", systemctl)
    unit_start.start_unit("/units/sotbus-vm.service", {}, lambda: False, lambda: True, 0)
    assert ("restart" in calls) == is_started
