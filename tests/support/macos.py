"""A virtual environment in which every Python process runs on a simulated Mac, whatever its options and environment.

The simulation is ``tests/integration/machine/site/simulated_macos.py``.
"""

import os
import struct
import sys
import sysconfig
from pathlib import Path

from support.paths import ROOT, TESTS

SITE = TESTS / "integration/machine/site"


class MacPython:
    """The environment at ``path``, with the packages of the running Python.

    :param seen_at: the path that the programs see, if that differs.
    """

    def __init__(self, path, *, seen_at=None):
        self.path, self.python = path, path / "bin/python"
        packages = Path(sysconfig.get_path("purelib", "venv", {"base": path}))
        for folder in (packages, path / "bin"):
            folder.mkdir(parents=True)
        real = Path(os.path.realpath(sys.executable))
        self.python.symlink_to(real)
        (path / "pyvenv.cfg").write_text(f"home = {real.parent}\ninclude-system-site-packages = false\n")
        (path / "slept").write_bytes(struct.pack("d", 0))
        command = (ROOT / "bin/_sotbus_command.py").read_text()
        (path / "bin/sotbus").write_text(f"#!{seen_at or path}/bin/python\n{command}\nraise SystemExit(run())\n")
        (path / "bin/sotbus").chmod(0o755)
        # site reads the folder twice.
        begin = f"site.addsitedir({sysconfig.get_path('purelib')!r}), __import__('simulated_macos').begin()"
        (packages / "macos.pth").write_text(
            f"{SITE}\nimport site, sys; 'simulated_macos' in sys.modules or ({begin})\n"
        )

    def sleep(self, seconds):
        """Close the lid, and open it ``seconds`` later. That takes no time."""
        with open(self.path / "slept", "r+b") as file:
            (before,) = struct.unpack("d", file.read())
            os.pwrite(file.fileno(), struct.pack("d", before + seconds), 0)
