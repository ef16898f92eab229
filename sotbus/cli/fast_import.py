"""A faster importer for this package's modules, which saves system calls when a command starts.

A command imports about 70 modules, and the standard importer spends longer on each than the module's own code takes to
run (docs/adr/0002-cold-start.md). This importer reads Python's usual bytecode files and keeps no cache. It leaves
unusual cases, such as a missing or outdated file, to the standard importer.

Without it, ``send``, ``reply`` and ``poll`` take 6 to 12 % longer. ``poll`` should take at most 2.5 times as long as
starting a bare Python. In ``benchmarks.cold`` it takes 2.29 times as long with this importer, and 2.54 times without.
"""

from __future__ import annotations

import _imp
import marshal
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from importlib.machinery import BuiltinImporter, ModuleSpec, SourceFileLoader
    from importlib.util import MAGIC_NUMBER
    from types import CodeType
    from typing import Any
else:  # the same objects, without importing importlib
    from _frozen_importlib import BuiltinImporter, ModuleSpec
    from _frozen_importlib_external import MAGIC_NUMBER, SourceFileLoader

SUFFIX = f".{sys.implementation.cache_tag}.pyc"

HEADER_BYTES = 16
"""Size of a bytecode file's header: the magic number, flags, and the source's mtime and size (PEP 552)."""

MAX_BYTES = 120 << 10
"""Number of bytes to read from a bytecode file.

It exceeds the size of every sotbus module, but is below the size at which malloc(3) switches to mmap(2).
"""


class Loader(SourceFileLoader):
    """A module loader that reads the bytecode file at the path ``cached`` directly.

    If the file does not begin with the expected ``header``, it is outdated and the standard loader is used.
    """

    cached: str
    header: bytes

    def get_code(self, fullname: str) -> CodeType | None:
        try:
            fd = os.open(self.cached, os.O_RDONLY)
            try:
                data = os.read(fd, MAX_BYTES)
            finally:
                os.close(fd)
            if data.startswith(self.header):
                code: CodeType = marshal.loads(memoryview(data)[HEADER_BYTES:])
                # Correct the file name in the code, which might have been compiled under another path.
                _imp._fix_co_filename(code, self.path)  # type: ignore[attr-defined]
                return code
        except (OSError, EOFError, ValueError):
            pass
        return super().get_code(fullname)


class Finder:
    """An import finder (for ``sys.meta_path``) that locates the submodules of ``sotbus``."""

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, _target: object = None) -> ModuleSpec | None:
        # File names ignore case on macOS, so the name "Bus" would match bus.py.
        if not (path and name.startswith("sotbus.") and name.islower()):
            return None
        leaf = name.rpartition(".")[2]
        package = f"{path[0]}/{leaf}"
        return _spec(name, path[0], leaf, None) or _spec(name, package, "__init__", [package])


def _spec(name: str, folder: str, leaf: str, locations: list[str] | None) -> ModuleSpec | None:
    source = f"{folder}/{leaf}.py"
    try:
        found = os.stat(source)
    except OSError:
        return None
    loader = Loader(name, source)
    spec = ModuleSpec(name, loader, origin=source)
    spec.has_location, spec.submodule_search_locations = True, locations
    spec.cached = loader.cached = f"{folder}/__pycache__/{leaf}{SUFFIX}"
    version = (int(found.st_mtime) & 0xFFFF_FFFF) << 32 | (found.st_size & 0xFFFF_FFFF) << 64
    loader.header = MAGIC_NUMBER + version.to_bytes(12, "little")
    return spec


def install() -> None:
    """Add the fast finder to ``sys.meta_path``.

    Do nothing under ``-O`` or ``PYTHONPYCACHEPREFIX``, which change the paths of bytecode files.
    """
    if not (sys.pycache_prefix or sys.flags.optimize):
        finder: Any = Finder
        sys.meta_path.insert(sys.meta_path.index(BuiltinImporter), finder)  # the hooks of a debugger stay first
