"""A stand-in for the next release: the working tree with renamed private modules and a new setting."""

import compileall
import re
import shutil

import tomlkit
from compat.installation import packages_of
from compat.releases import WORKING_TREE, Version

RENAMED = ("config", "folder", "agents", "client", "wire", "state", "core", "node")

EDITS = {
    "sotbus/package.py": ('__version__ = "', '__version__ = "9'),
    "sotbus/config_next/loader.py": (
        "    wake_text = ",
        '    wake_later = setting("wake.later", key.flag, False, "")\n    wake_text = ',
    ),
}


def build(folder):
    packages = shutil.copytree(packages_of(WORKING_TREE), folder / "packages", ignore=shutil.ignore_patterns("*.pyc"))
    for name in RENAMED:
        path = packages / "sotbus" / name.replace(".", "/")
        path.rename(f"{path}_next")
    old_names = re.compile(rf"\bsotbus\.({'|'.join(RENAMED)})\b")
    for path in packages.rglob("*.py"):
        path.write_text(old_names.sub(r"\g<0>_next", path.read_text()))
    for name, (old, new) in EDITS.items():
        text = (packages / name).read_text()
        assert text.count(old) == 1, f"{name} has changed; adapt this edit"
        (packages / name).write_text(text.replace(old, new))
    compileall.compile_dir(packages, quiet=1)
    return Version(WORKING_TREE.source, packages, "next")


def add_setting(path):
    """Write the new setting to a config file, as the next release's setup may."""
    config = tomlkit.parse(path.read_text() if path.exists() else "")
    config.setdefault("wake", {})["later"] = True
    path.write_text(tomlkit.dumps(config))
