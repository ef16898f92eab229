"""The search for a plugin's own file and line: in a traceback, or where a method is defined."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Container, Sequence
from traceback import walk_tb
from types import FrameType, ModuleType

Frames = Sequence[tuple[FrameType, int]]
"""Frames with their line numbers, the outermost first."""

CORE = "sotbus"

PASSED_THROUGH = frozenset({CORE, "trio", "outcome", "pluggy", "builtins", *sys.stdlib_module_names})
"""The packages that lie between the core and a plugin in a stack, and so are never the plugin's own."""


def package_of(owner: object) -> str:
    """Return the top-level package of a module, a function, a class or an instance."""
    named = owner if isinstance(owner, type) or inspect.isroutine(owner) else type(owner)
    return str(owner.__name__ if isinstance(owner, ModuleType) else named.__module__).partition(".")[0]


def frame_package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def unwrap(error: BaseException) -> tuple[BaseException, Frames]:
    """Return an exception and its frames. For an exception group, such as a nursery's, return its first member."""
    frames = list(walk_tb(error.__traceback__))
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
        frames += walk_tb(error.__traceback__)
    return error, frames


def innermost(frames: Frames, packages: Container[str]) -> int | None:
    """Return the index of the innermost frame of one of these packages, or None."""
    return next((at for at in reversed(range(len(frames))) if frame_package(frames[at][0]) in packages), None)


def own_frame(frames: Frames, owner: object) -> int | None:
    """Return the index of the innermost frame that is a plugin's own, and not ours or a library's; None if none is.

    :param owner: the plugin's object or module. If its package has no frame, the first one that we called counts.
    """
    called = [package for frame, _ in frames if (package := frame_package(frame)) not in PASSED_THROUGH]
    return innermost(frames, [package_of(owner)] if package_of(owner) in called else called[:1])


def file_and_line(frames: Frames, at: int) -> str:
    frame, line = frames[at]
    return f"{frame.f_code.co_filename}:{line}"


def definition(owner: object, method: str) -> str:
    """Return the ``file:line`` at which a plugin defines a method or a hook; else only its file, or ``""``."""
    found = owner if inspect.isroutine(owner) else inspect.getattr_static(owner, method.rpartition(".")[2], None)
    found = found.__func__ if isinstance(found, staticmethod | classmethod) else found
    found = found.fget if isinstance(found, property) else found
    found = inspect.unwrap(found) if inspect.isfunction(found) else found
    if inspect.isfunction(found) and package_of(found) not in PASSED_THROUGH:
        return f"{found.__code__.co_filename}:{found.__code__.co_firstlineno}"
    if package_of(owner) in PASSED_THROUGH:
        return ""
    module = owner if isinstance(owner, ModuleType) else sys.modules.get(type(owner).__module__)
    return getattr(module, "__file__", None) or ""
