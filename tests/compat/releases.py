"""The releases whose stored data the working tree must open, installed from git history."""

import compileall
import subprocess
from dataclasses import dataclass
from pathlib import Path

from support.installed import install

FIRST = "992cb32"
"""It had mail by handle, the node and links, but no addresses, agent hooks, HTTP or MCP."""

RELEASES = [FIRST, "3c96f41", "882dd3d", "ebf5243", "b5dc04f", "a83383a", "eefc4f33", "86260d42"]
"""Released commits, oldest first. A test that uses ``release`` runs for each, unless it is marked ``since``."""

ROOT = Path(__file__).parents[2]


@dataclass(frozen=True)
class Version:
    source: Path
    packages: Path
    commit: str = ""


WORKING_TREE = Version(ROOT, ROOT)


def install_release(commit, folder):
    """Build and install a commit without a network. It uses the dependencies of this environment."""
    release = Version(folder / "source", folder / "packages", commit)
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, check=False)
    assert archive.returncode == 0, f"{archive.stderr.decode()}Release {commit} is missing: run 'git fetch --unshallow'"
    release.source.mkdir()
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=release.source, check=True)
    install(release.source, release.packages)
    compileall.compile_dir(release.packages, quiet=1)
    return release
