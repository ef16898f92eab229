"""Tests of the inbox that need other processes."""

from __future__ import annotations

import subprocess

import pytest
from support.tools import require_tool

from sotbus.folder.mailbox.cursor import cksum

pytestmark = pytest.mark.quick

LINE = b'{"from":"a","to":"b","repo":"r","msg":"hello","ts":"2026-05-29T18:04:00Z"}\n'


# ---- look


@pytest.mark.spec("S68")
def test_the_hash_matches_the_cksum_command() -> None:
    command = require_tool("cksum", "coreutils")
    for line in (b"", LINE[:-1], b"\xff" * 1000, "é☃\r".encode(), b"\0a\0"):
        done = subprocess.run([command], input=line.replace(b"\0", b""), capture_output=True, check=True)
        crc, size = done.stdout.split()[:2]
        assert cksum(line) == f"{crc.decode()}-{size.decode()}"
