"""A copy in memory of the modules that a long-running process has not imported yet.

sotbus imports many modules on first use. An upgrade replaces their files under running processes, which would then mix
two releases, or fail to find a module that has moved.
"""

from __future__ import annotations

import os
import sys
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from typing import TYPE_CHECKING, Any

from sotbus.package import FOLDER
from sotbus.plugin.catalog import DEFAULTS

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from types import CodeType

PACKAGE_FILE = "__init__.py"


class PinnedModule(SourceFileLoader):
    """A loader of a module as it was when this object was made. *Errors*: OSError if the file cannot be read."""

    def __init__(self, name: str, path: str) -> None:
        super().__init__(name, path)
        fd = os.open(path, os.O_RDONLY)  # a file object makes twice as many system calls
        try:
            found = os.fstat(fd)
            self._version, self._source = _version(found), os.read(fd, found.st_size)
        finally:
            os.close(fd)

    def is_replaced(self) -> bool:
        try:
            return _version(os.stat(self.path)) != self._version
        except OSError:
            return True

    def get_data(self, _path: str) -> bytes:
        return self._source

    def get_code(self, _fullname: str) -> CodeType:
        return compile(self._source, self.path, "exec", dont_inherit=True)


def _version(file: os.stat_result) -> tuple[int, int, int]:
    return file.st_ino, file.st_mtime_ns, file.st_size


class PinnedFinder:
    """An import finder for pinned modules whose files have changed. Others load faster from their bytecode files."""

    def __init__(self, modules: dict[str, PinnedModule]) -> None:
        self._modules = modules

    def find_spec(self, name: str, _path: Sequence[str] | None, _target: object = None) -> ModuleSpec | None:
        module = self._modules.get(name)
        if module is None or not module.is_replaced():
            return None
        spec = ModuleSpec(name, module, origin=module.path)
        folder, leaf = os.path.split(module.path)
        spec.has_location, spec.submodule_search_locations = True, [folder] if leaf == PACKAGE_FILE else None
        return spec


def pin_code(*unused: str) -> None:
    """Make this process keep importing the present release of sotbus and its bundled plugins. Never raises.

    Call it before a long wait. Only the first call has an effect.

    :param unused: packages that this process never imports. Leaving them out saves time and memory.
    """
    if any(isinstance(finder, PinnedFinder) for finder in sys.meta_path):
        return
    packages = {"sotbus": FOLDER}
    for name in DEFAULTS.packages():
        if (spec := PathFinder.find_spec(name)) and spec.origin:
            packages[name] = os.path.dirname(spec.origin)
    found = (module for name, folder in packages.items() for module in _read_package(name, folder, unused))
    finder: Any = PinnedFinder({module.name: module for module in found})
    sys.meta_path.insert(0, finder)


def _read_package(package: str, folder: str, unused: Sequence[str]) -> Iterator[PinnedModule]:
    try:
        for leaf in os.listdir(folder):
            name = package if leaf == PACKAGE_FILE else f"{package}.{leaf.removesuffix('.py')}"
            if leaf.endswith(".py"):
                if name not in sys.modules:
                    yield PinnedModule(name, f"{folder}/{leaf}")
            elif leaf.isidentifier() and leaf != "__pycache__" and name not in unused:
                yield from _read_package(name, f"{folder}/{leaf}", unused)
    except OSError:  # not a folder, or it is being replaced now
        return
