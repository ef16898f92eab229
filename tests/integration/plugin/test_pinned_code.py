"""A process that has pinned its code keeps importing it after an upgrade. make compat tests the commands that pin."""

import shutil
import subprocess
import sys

import pytest
from support.paths import ROOT

PROGRAM = """\
import pathlib, shutil, sys
from sotbus.plugin.pinned_code import pin_code
pin_code()
shutil.rmtree("sotbus/wire/resolve")
pathlib.Path("sotbus/wire/label.py").write_text("raise SystemExit('the new release')")
import sotbus.wire.label, sotbus.wire.resolve.errors
print(sotbus.wire.label.HUMAN, sotbus.wire.resolve.errors.__file__)
"""


@pytest.mark.quick
def test_modules_that_were_deleted_or_replaced_are_imported_as_they_were(tmp_path):
    shutil.copytree(ROOT / "sotbus", tmp_path / "sotbus")
    printed = subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=tmp_path, text=True)
    assert printed == f"human {tmp_path}/sotbus/wire/resolve/errors.py\n"
