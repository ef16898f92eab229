"""Shows that the checker finds faults: plants one of each kind in a copy of a run's files."""

from __future__ import annotations

import json
import os
import shutil
from contextlib import suppress
from pathlib import Path

from soak import checker

KINDS = ("lost", "doubled", "misfiled", "altered", "torn", "filed despite failure", "never sent", "never shown")
KINDS += ("returned twice", "filed and returned", "held and lost")

REPORTED_AS = {"held and lost": "lost"}


def missed(base: Path, copy: Path) -> list[str]:
    """The kinds of planted faults that the checker does not report. ``base`` is not changed."""
    planted = plant(base, copy)
    found = {(fault.kind, fault.tag) for fault in checker.check(copy).faults}
    shutil.rmtree(copy)
    return [kind for kind in KINDS if (REPORTED_AS.get(kind, kind), planted[kind]) not in found]


def plant(base: Path, copy: Path) -> dict[str, str]:
    """Make the copy, of hard links where it can; returns for each kind of fault the tag that the checker must name."""
    for path in (*checker.mailboxes(base).values(), *base.glob("journal/*")):
        link = copy / path.relative_to(base)
        link.parent.mkdir(parents=True, exist_ok=True)
        os.link(path, link)
    paths = checker.mailboxes(copy)
    failed, mailbox, accepted = _victims(copy)
    lines = paths[mailbox].read_bytes().splitlines(keepends=True)
    at = {tag: n for n, line in enumerate(lines) if (tag := checker.tag_of(json.loads(line)["msg"])) in accepted}
    planted = dict(zip(("lost", "doubled", "misfiled", "altered", "torn"), accepted, strict=True))
    lost, doubled, misfiled, altered, torn = (at[tag] for tag in accepted)

    def with_text(text: str) -> bytes:
        return json.dumps(json.loads(lines[altered]) | {"msg": text}).encode() + b"\n"

    other = min((path for path in paths.values() if path != paths[mailbox]), key=lambda path: path.stat().st_size)
    _replace(other, other.read_bytes() + lines[misfiled])
    lines += [lines[doubled], with_text(f"{failed} text"), with_text("nobody.1 text")]
    lines[lost] = lines[misfiled] = b""
    lines[altered] = with_text(json.loads(lines[altered])["msg"][:-1] + "\a")
    lines[torn] = lines[torn][:-9] + b"\n"
    _replace(paths[mailbox], b"".join(lines))
    planted |= _plant_in_held_mail(copy)
    reader = max(copy.glob("journal/*.shown"), key=lambda path: path.stat().st_size)
    shown = reader.read_text().splitlines()
    skipped = next(tag for tag in reversed(shown) if tag.removeprefix(checker.NOTICE) not in planted.values())
    _replace(reader, "".join(f"{line}\n" for line in shown if line != skipped).encode())
    return planted | {
        "torn": mailbox,
        "filed despite failure": failed,
        "never sent": "nobody.1",
        "never shown": skipped,
    }


def _plant_in_held_mail(base: Path) -> dict[str, str]:
    """Repeat a notice, and add one for a held message that was delivered. Remove another such message."""
    paths = checker.mailboxes(base)
    held = {one["tag"]: one for one in checker.entries(base) if one["outcome"] == checker.HELD and "child" not in one}
    found: dict[str, tuple[Path, bytes]] = {}
    for path in paths.values():
        with path.open("rb") as file:
            for line in file:
                with suppress(ValueError):  # the torn line
                    if (tag := checker.tag_of(json.loads(line)["msg"])).removeprefix(checker.NOTICE) in held:
                        found[tag] = path, line
    twice = next(tag for tag in held if checker.NOTICE + tag in found)
    both, lost = [tag for tag in held if tag in found and checker.NOTICE + tag not in found][:2]
    path, line = found[checker.NOTICE + twice]
    _replace(path, path.read_bytes() + line)
    notice = json.loads(line)
    notice["msg"] = notice["msg"].replace(twice, both)
    notice["sotbus"]["notice"]["reason"] = "expired"
    _replace(path, path.read_bytes() + json.dumps(notice).encode() + b"\n")
    path, line = found[lost]
    _replace(path, path.read_bytes().replace(line, b""))
    return {"returned twice": twice, "filed and returned": both, "held and lost": lost}


def _victims(base: Path) -> tuple[str, str, list[str]]:
    """The tag of a certain failure; and a mailbox, with the tags of five messages that it has accepted."""
    failed, full = "", ""
    accepted: dict[str, list[str]] = {}
    for entry in checker.entries(base):
        if ">" in entry["tag"] or "child" in entry:
            continue
        if entry["outcome"] == checker.FAILED:
            failed = entry["tag"]
        elif entry["outcome"] == checker.ACCEPTED and not full:
            accepted.setdefault(entry["mailbox"], []).append(entry["tag"])
            full = entry["mailbox"] if len(accepted[entry["mailbox"]]) == 5 else ""
        if failed and full:
            return failed, full, accepted[full]
    raise ValueError("the run has too few messages to plant faults in")


def _replace(path: Path, data: bytes) -> None:
    path.unlink()  # it is a link to the original
    path.write_bytes(data)
