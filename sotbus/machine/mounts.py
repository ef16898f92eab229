"""Parsing of mountinfo (proc_pid_mountinfo(5)), to find the mount that contains a path."""

from __future__ import annotations

from sotbus.machine import IS_MACOS


class Mount:
    """One line of mountinfo. ``options`` are the mount's own, ``super_options`` the file system's."""

    __slots__ = ("fstype", "options", "point", "source", "super_options")

    def __init__(
        self, point: str, fstype: str, source: str, options: tuple[str, ...], super_options: tuple[str, ...]
    ) -> None:
        self.point = point
        self.fstype = fstype
        self.source = source
        self.options = options
        self.super_options = super_options


def unescape(field: str) -> str:
    """Decode the ``\\ooo`` escapes of a mountinfo field. An escape has exactly three octal digits."""
    if "\\" not in field:
        return field
    head, *parts = field.split("\\")
    out = [head]
    for part in parts:
        digits = part[:3]
        if len(digits) == 3 and all(c in "01234567" for c in digits) and int(digits, 8) < 256:
            out.append(chr(int(digits, 8)) + part[3:])
        else:
            out.append("\\" + part)
    return "".join(out)


def parse_line(line: str) -> Mount | None:
    """Parse one line of mountinfo. Return None if it is malformed."""
    left, dash, right = line.partition(" - ")
    fields, tail = left.split(" "), right.split(" ")
    if not dash or len(fields) < 6 or len(tail) < 3:
        return None
    return Mount(
        unescape(fields[4]),
        unescape(tail[0]),
        unescape(tail[1]),
        tuple(fields[5].split(",")),
        tuple(tail[2].strip().split(",")),
    )


def mount_of(path: str, mountinfo: str) -> Mount | None:
    """Return the mount that contains the canonical ``path``: the deepest one, and among equals the last listed."""
    best: Mount | None = None
    depth = -1
    fold = str.casefold if IS_MACOS else str  # macOS finds /Volumes/lab as /volumes/Lab too
    inside = fold(f"{path}/")
    for line in mountinfo.split("\n"):
        fields = line.split(" ", 5)
        prefix = unescape(fields[4]).rstrip("/") if len(fields) > 5 else ""
        components = prefix.count("/")
        if components >= depth and inside.startswith(fold(f"{prefix}/")) and (mount := parse_line(line)):
            best, depth = mount, components
    return best
