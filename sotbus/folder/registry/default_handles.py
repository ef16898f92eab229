"""The handle that a project gets by default, which is sot-comm's except in a folder without a usable name.

Nothing remains in a handle of a name such as ``论文``. All such folders would be ``x-HOST`` in turn, and read each
other's mail, so they get only the hash form. With ``as_sot_comm``, ``candidates`` makes no such exception.
"""

from __future__ import annotations

import os

from sotbus.folder.registry import handles


def candidates(root: str, raw_host: str, *, as_sot_comm: bool = False) -> list[str]:
    """Return those of :func:`.handles.tiers` that a project may get, in order of preference."""
    names = list(handles.tiers(root, raw_host))
    folder = os.path.basename(root)
    is_placeholder = handles.component(folder, handles.FOLDER_BYTES, leading=True) == "x" and "x" not in folder
    return names[-1:] if is_placeholder and not as_sot_comm else names


def is_withheld(handle: str, root: str, raw_host: str) -> bool:
    """Check whether a handle, with or without a number, is one that only sot-comm would derive for a project."""
    allowed = candidates(root, raw_host)
    withheld = [name for name in handles.tiers(root, raw_host) if name not in allowed]
    base, _, number = handle.rpartition("-")
    return handle in withheld or (number.isdigit() and base in withheld)
