"""The foreign client by itself: the vectors, and what ``test_together.py`` does not compare with sotbus."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
from support.paths import SUPPORT, VECTORS
from support.tools import require_tool

CLIENT = SUPPORT / "foreign_comm.sh"
TOOLS = {"bash": "bash", "jq": "jq", "flock": "util-linux"}
TOOLS |= dict.fromkeys(("link", "cksum", "sync", "truncate", "stat"), "coreutils")
MACHINE = "0123456789abcdef0123456789abcdef"
# A mount that proves fresh reads, so that the reclaim tests do not depend on what the test folder lies on.
EXT4 = "21 1 254:2 / / rw,relatime shared:1 - ext4 /dev/vda2 rw\n"


def cases(name: str) -> list[dict[str, Any]]:
    loaded: list[dict[str, Any]] = json.loads((VECTORS / f"{name}.json").read_text())["cases"]
    return loaded


@pytest.fixture(autouse=True)
def _tools() -> None:
    for tool, package in TOOLS.items():
        require_tool(tool, package)


class Client:
    """One comm folder, used through the script."""

    def __init__(self, tmp: Path) -> None:
        self.home = tmp / "comm"
        self.mountinfo = tmp / "mountinfo"
        self.mountinfo.write_text(EXT4)
        self.env = {
            "PATH": os.environ["PATH"],
            "HOME": str(tmp),
            "TMPDIR": str(tmp),
            "SOT_COMM_HOME": str(self.home),
            "SOT_SELF_HOST": "boxa",
            "FOREIGN_MACHINE_ID": MACHINE,
            "FOREIGN_MOUNTINFO": str(self.mountinfo),
        }

    def run(
        self, *args: str, stdin: bytes = b"", env: Mapping[str, str] | None = None
    ) -> subprocess.CompletedProcess[bytes]:
        return subprocess.run(
            [str(CLIENT), *args],
            input=stdin,
            capture_output=True,
            env={**self.env, **(env or {})},
            timeout=60,
            check=False,
        )

    def ok(self, *args: str, **env: str) -> str:
        done = self.run(*args, env=env)
        assert done.returncode == 0, done
        return done.stdout.decode()

    def join(self, *handles: str) -> None:
        for handle in handles:
            root = self.home.parent / f"root-{handle}"
            root.mkdir(exist_ok=True)
            self.ok("join", handle, str(root))

    def inbox(self, handle: str) -> Path:
        return self.home / "inbox" / f"{handle}.jsonl"


@pytest.fixture
def client(tmp_path: Path) -> Client:
    return Client(tmp_path)


@pytest.mark.quick
@pytest.mark.parametrize("case", cases("hashes"), ids=lambda case: case["line"][:12].encode().hex() or "empty")
def test_hash_vectors(client: Client, case: dict[str, Any]) -> None:
    for end in (b"", b"\n"):
        assert client.run("hash", stdin=case["line"].encode() + end).stdout.decode() == case["hash"] + "\n"


@pytest.mark.parametrize("case", cases("judge"), ids=lambda case: case["record"] or "empty")
def test_judge_vectors(client: Client, tmp_path: Path, case: dict[str, Any]) -> None:
    for pid, start in case["proc"].items():
        (tmp_path / "proc" / pid).mkdir(parents=True)
        fields = " ".join(["S", *["0"] * 18, str(start), "0"])
        (tmp_path / "proc" / pid / "stat").write_text(f"{pid} (a) b\n(c) {fields}\n")
    me = case["me"]
    own = ":".join([me["name"], me["machine"], me["boot"], me["pidns"], "1", me["start"]])
    answer = client.ok("judge", case["record"], FOREIGN_ME=own, FOREIGN_PROC=str(tmp_path / "proc"))
    assert answer.split(":")[0] == case["verdict"], answer


@pytest.mark.parametrize("case", cases("handles"), ids=lambda case: ascii(case["handle"]))
def test_handle_vectors(client: Client, case: dict[str, Any]) -> None:
    assert (client.run("handle", case["handle"]).returncode == 0) is case["valid"]


@pytest.mark.never_rerun
@pytest.mark.parametrize("case", cases("lock_identity"), ids=lambda case: case["name"])
def test_lock_identity_vectors(client: Client, case: dict[str, Any]) -> None:
    client.mountinfo.write_text(case["mountinfo"])
    answer = client.ok("mount", case["path"], FOREIGN_MACHINE_ID=case["machine_id"] or "")
    assert answer == f"{case['identity']} {'fresh' if case['proves_fresh_read'] else 'not fresh'}\n"


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("entry", "reason"),
    [
        (None, "no box knows that handle: b"),
        ({"host": "", "last_seen": "2999-01-01T00:00:00Z"}, "no box knows that handle: b"),
        ({"host": "x", "last_seen": "2020-01-01T00:00:00Z"}, "no live session holds @b"),
        ({"host": "x", "last_seen": "2999-01-01T00:00:00Z\n"}, "no live session holds @b"),
        ({"host": "x", "last_seen": 7}, "no live session holds @b"),
        ({"host": "x"}, "no live session holds @b"),
        ({"host": "x", "last_seen": "2999-01-01T00:00:00Z"}, None),
    ],
)
def test_liveness(client: Client, entry: dict[str, Any] | None, reason: str | None) -> None:
    client.join("a")
    agents = json.loads((client.home / "registry.json").read_text())["agents"] | ({} if entry is None else {"b": entry})
    (client.home / "registry.json").write_text(json.dumps({"protocol_version": 1, "agents": agents}))
    sent = client.run("send", "a", "b", "x")
    if reason is None:
        assert (sent.returncode, sent.stdout) == (0, b"  filed -> @b\n")
    else:
        assert (sent.returncode, sent.stdout, sent.stderr.decode()) == (1, b"", f"FAILED -> @b: {reason}\n")
        assert not client.inbox("b").exists()


def test_only_strict_objects_are_shown(client: Client) -> None:
    client.join("a")
    good = [
        rb'{"msg":"tab \t, pair \ud83d\ude00, \\ud800 is text","n":[-0,1.5e+3,true,false,null,{}]}',
        b'  {"ts":"t","from":"f","repo":"r","message":"m"}\t\r',
        b'{"text":"","x":"\x7f"}',
        b'{"msg":"nul \0 dropped"}',
        b'{"msg":7,"from":7}',
    ]
    bad = [
        b'{"n":01}', b'{"n":.5}', b'{"n":1.}', b'{"n":+1}', b'{"n":nan}', b'{"n":Infinity}', b'{"n":-Infinity}',
        rb'{"msg":"\ud800"}', rb'{"msg":"\udc00\ud800"}', rb'{"msg":"\ud800\u0041"}', rb'{"msg":"\x"}',
        b'{"msg":"raw\ttab"}', b'{"msg":"\xff"}', b'{"msg":"\xed\xa0\x80"}', b'{"msg":"\xc0\x80"}', b'{"a":1,}',
        b"\xef\xbb\xbf{}", b"{} {}", b"{}x", b"[]", b"", b"7", b'"{}"', b"$", b'{"a":$}', b"{'a':1}", b'{"a":"b}',
    ]  # fmt: skip
    client.inbox("a").write_bytes(b"".join(line + b"\n" for pair in zip(good, bad[:5], strict=True) for line in pair))
    with client.inbox("a").open("ab") as inbox:
        inbox.writelines(line + b"\n" for line in bad[5:])
    assert client.ok("poll", "a") == (
        "[] [:] tab \t, pair 😀, \\ud800 is text\n[t] [f:r] m\n[] [:] \n[] [:] nul  dropped\n[] [7:] 7\n"
    )
    assert client.ok("unread", "a") == f"{len(good) + len(bad)} 0\n"


@pytest.mark.never_rerun
def test_record_is_written_once_and_checked_when_asked(client: Client) -> None:
    client.join("a", "b")
    assert client.ok("record", f"local {MACHINE}") == "recorded\n"
    assert (client.home / "inbox-lock-manager").read_text() == f"local {MACHINE}\n{MACHINE}\n"
    assert client.ok("record", "none@other") == f"kept local {MACHINE}\n"
    assert client.ok("send", "a", "b", "x", FOREIGN_CHECK_RECORD="1") == "  filed -> @b\n"
    refused = client.run("send", "a", "b", "x", env={"FOREIGN_CHECK_RECORD": "1", "FOREIGN_MACHINE_ID": "other"})
    assert refused.returncode == 1
    assert b"this box cannot take the inbox lock itself" in refused.stderr
    assert client.inbox("b").read_bytes().count(b"\n") == 1
