"""A faster importer for this package's modules, which saves system calls when a command starts.

A command imports about 70 modules, and the standard importer takes longer for each than the module's own code
(docs/adr/0002-cold-start.md). This reads the interpreter's own bytecode files and keeps no cache. Whatever is unusual,
such as a missing or outdated file, is left to the standard importer.

Without it, ``send``, ``reply`` and ``poll`` take 6 to 12 % longer, and ``poll`` exceeds its target of 2.5 times a bare
Python (``benchmarks.cold``: 2.54 instead of 2.29).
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
"""Read size for a bytecode file: larger than any of ours, but below malloc(3)'s threshold for mmap(2)."""


class Loader(SourceFileLoader):
    """A loader that reads the bytecode file at ``cached`` directly if it begins with ``header``."""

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
                # It may have been compiled under another path.
                _imp._fix_co_filename(code, self.path)  # type: ignore[attr-defined]
                return code
        except (OSError, EOFError, ValueError):
            pass
        return super().get_code(fullname)


class Finder:
    """An entry of ``sys.meta_path`` for the modules below ``sotbus``."""

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, _target: object = None) -> ModuleSpec | None:
        if not (path and name.startswith("sotbus.") and name.islower()):  # macOS would find bus.py for Bus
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
    """Install the finder, unless the interpreter keeps its bytecode files under other names."""
    if not (sys.pycache_prefix or sys.flags.optimize):
        finder: Any = Finder
        sys.meta_path.insert(sys.meta_path.index(BuiltinImporter), finder)  # the hooks of a debugger stay first
