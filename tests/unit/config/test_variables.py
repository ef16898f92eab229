"""The saved values of the variables that plugins need in the node."""

import os
from pathlib import Path

import pytest

from sotbus.config import variables
from sotbus.errors import ConfigError

NAMES = ("https_proxy", "HTTPS_PROXY", "NETRC")


@pytest.mark.parametrize(
    ("shell", "expected"),
    [
        ({"OTHER": "x"}, {"https_proxy": "old"}),
        ({"NETRC": "/n"}, {"https_proxy": "old", "NETRC": "/n"}),
        ({"HTTPS_PROXY": "new"}, {"HTTPS_PROXY": "new"}),
        ({"HTTPS_PROXY": ""}, {}),
        ({"HTTPS_PROXY": "new", "https_proxy": ""}, {"HTTPS_PROXY": "new", "https_proxy": ""}),
    ],
)
def test_a_shell_replaces_only_the_settings_that_it_has(shell, expected):
    assert variables.updated({"https_proxy": "old", "UNUSED": "x"}, shell, NAMES) == expected


def test_a_relative_path_is_made_absolute(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("logins").touch()
    assert variables.updated({}, {"NETRC": "logins"}, NAMES) == {"NETRC": str(tmp_path / "logins")}


def test_the_file_is_private_and_keeps_any_value(tmp_path):
    record, values = str(tmp_path / "vm.setup.json"), {"NETRC": "a\n'\"$ é\udcff"}
    for _ in range(2):
        variables.write(record, values)
        assert (variables.read(record), os.stat(variables.variables_file(record)).st_mode & 0o777) == (values, 0o600)
        os.chmod(variables.variables_file(record), 0o644)


@pytest.mark.parametrize("text", ["A=s3cret", '["s3cret"]', '{"A": 1}', '{"A=": "s3cret"}', '{"A": "s3cret\\u0000"}'])
def test_a_damaged_file_is_named_but_not_quoted(tmp_path, text):
    (tmp_path / "vm.setup.env").write_text(text)
    with pytest.raises(ConfigError, match=r"vm\.setup\.env") as raised:
        variables.read(str(tmp_path / "vm.setup.json"))
    assert ("s3cret" in str(raised.value), bool(raised.value.hint)) == (False, True)
