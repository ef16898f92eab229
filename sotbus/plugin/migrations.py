"""A reader of the installers' records of 0.2.0, which list the files that were written but no profiles."""

from __future__ import annotations

from collections.abc import Iterable


def derive_profiles(files: Iterable[str], profile_file: str) -> list[str]:
    """Return the folder of each recorded file that marks a profile.

    :param profile_file: the path of that file within a profile's folder.
    """
    ending = f"/{profile_file}"
    return [path.removesuffix(ending) for path in files if path.endswith(ending)]
