"""``sotbus link`` between boxes with different releases: each end refuses, and names the box to upgrade."""

import io
import json
import sys
from types import SimpleNamespace

import pytest

from sotbus.admin.link import ssh
from sotbus.errors import SotbusError
from sotbus.machine import ssh_command

pytestmark = pytest.mark.quick


@pytest.mark.parametrize(
    ("stated", "older"), [({}, "gpu"), ({"release": "0.6.9"}, "gpu"), ({"release": "0.100.0"}, "this box")]
)
def test_the_caller_names_the_older_box(monkeypatch, stated, older):
    greeting = ssh.PREFIX.decode() + json.dumps({"protocol": ssh.PROTOCOL, **stated})
    monkeypatch.setattr(ssh_command, "build", lambda *_: ["echo", greeting])
    monkeypatch.setattr(ssh_command, "settings", lambda _: {})
    with pytest.raises(SotbusError, match=f"upgraded on {older}:"), ssh.connect("gpu"):
        pass


def test_the_far_end_serves_no_caller_that_states_no_release(monkeypatch, capfd):
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(buffer=io.BytesIO(b'["facts"]\n')))
    ssh.serve(SimpleNamespace(declared_host="gpu"))
    answer = json.loads(capfd.readouterr().out.rpartition(ssh.PREFIX.decode())[2])
    assert "upgraded on your box:" in answer["error"]
