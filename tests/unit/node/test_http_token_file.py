"""The HTTP token file, as editors save it."""

import pytest

from sotbus.errors import ConfigError
from sotbus.node.http.settings import read_token

TOKEN = "0123456789abcdef"


@pytest.fixture
def path(tmp_path):
    path = tmp_path / "token"
    path.touch(0o600)
    return path


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_token_is_the_same_in_each_encoding(path, encoding):
    path.write_bytes(f"{TOKEN}\r\n".encode(encoding))
    assert read_token(str(path)) == TOKEN


@pytest.mark.parametrize(("encoding", "cause"), [("utf-8", "not ASCII"), ("cp1252", "line 1 .*Windows-1252")])
def test_a_token_that_no_header_can_hold_is_refused(path, encoding, cause):
    path.write_bytes(f"{TOKEN}é".encode(encoding))
    with pytest.raises(ConfigError, match=cause):
        read_token(str(path))
