"""A virtual environment in which sotbus is replaced as ``uv tool install --reinstall`` does it."""

import compileall
import shutil
import sys
import sysconfig
import tempfile
from functools import cache
from pathlib import Path

from compat.releases import FIRST, WORKING_TREE
from support.installed import install

LAUNCHER = """\
#!{python}
import importlib, os, sys
os.environ |= {described!r} | os.environ  # a node that setup starts does not inherit these
runtime_folder = importlib.import_module("{machine}.runtime_folder")
runtime_folder.RUN_USER, runtime_folder.TMP = os.environ["TEST_RUN_USER"], os.environ["TEST_TMP"]
Box = getattr(importlib.import_module("sotbus.comm"), "Box", None) or importlib.import_module("{machine}.box").Box
def here(*arguments, read=Box.here):
    box = read(*arguments)
    box.mountinfo_path, box.machine_id = os.environ["TEST_MOUNTINFO"], os.environ["TEST_MACHINE_ID"]
    return box
Box.here = here
{program}
"""
"""Runs a program with the installed sotbus, on a machine whose mounts and id the test gives."""


@cache
def built_working_tree():
    """Install the working tree from a wheel, into a folder that lasts as long as this process."""
    folder = tempfile.TemporaryDirectory(prefix="sotbus-tree-")
    install(WORKING_TREE.source, Path(folder.name))
    compileall.compile_dir(folder.name, quiet=1)
    return folder


def packages_of(version):
    return Path(built_working_tree().name) if version is WORKING_TREE else version.packages


class Installation:
    """It has this environment's dependencies, but sees nothing of the working tree unless that is installed in it."""

    def __init__(self, prefix, environ):
        self.bin = prefix / "bin"
        self.bin.mkdir(parents=True)
        (self.bin / "python").symlink_to(sys.executable)
        shutil.copy(Path(sys.prefix, "pyvenv.cfg"), prefix)
        own = Path(sysconfig.get_path("purelib"))
        self.site = prefix / own.relative_to(sys.prefix)
        self.site.mkdir(parents=True)
        for path in own.iterdir():
            if "sotbus" not in path.name and path.name != "__pycache__":
                (self.site / path.name).symlink_to(path)
        self._described = {name: value for name, value in environ.items() if name.startswith("TEST_")}

    def replace(self, version, *plugins):
        """Delete every file of sotbus and of its plugins, and install a version with the plugins in these folders."""
        for path in self.site.iterdir():
            if not path.is_symlink():
                shutil.rmtree(path) if path.is_dir() else path.unlink()
        for packages in (packages_of(version), *plugins):
            shutil.copytree(packages, self.site, dirs_exist_ok=True)
        is_first = version.commit == FIRST
        command = "from sotbus.cli.main import main" if is_first else "from sotbus.cli.entry import run as main"
        fields = {"python": self.bin / "python", "described": self._described}
        fields["machine"] = "sotbus.comm" if is_first else "sotbus.machine"
        programs = {"sotbus": f"{command}; sys.exit(main())", "python-with-sotbus": "exec(sys.argv.pop(1))"}
        for name, program in programs.items():
            (self.bin / name).write_text(LAUNCHER.format(program=program, **fields))
            (self.bin / name).chmod(0o755)
