"""The command's finder imports what the interpreter's own would, whatever state the bytecode file is in."""

import os
import py_compile
from importlib.machinery import PathFinder
from importlib.util import module_from_spec
from pathlib import Path

import pytest

from sotbus.cli.fast_import import Finder


def load(folder):
    spec = Finder.find_spec("sotbus.probe", [str(folder)])
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@pytest.fixture(params=["probe.py", "probe/__init__.py"])
def source(tmp_path, request):
    path = tmp_path / request.param
    path.parent.mkdir(exist_ok=True)
    path.write_text("def f():\n    return 1\n")
    py_compile.compile(path, dfile="elsewhere.py", invalidation_mode=py_compile.PycInvalidationMode.TIMESTAMP)
    return path


def rewrite(source, text, later_s):
    before = source.stat()
    source.write_text(text)
    os.utime(source, (before.st_atime, before.st_mtime + later_s))


def test_a_module_is_described_as_by_importlib(source, tmp_path):
    ours, usual = (finder.find_spec("sotbus.probe", [str(tmp_path)]) for finder in (Finder, PathFinder))
    for name in ("origin", "cached", "parent", "has_location", "submodule_search_locations"):
        assert getattr(ours, name) == getattr(usual, name)
    assert load(tmp_path).f.__code__.co_filename == str(source)


def test_current_bytecode_is_read_without_importlib(source, tmp_path, monkeypatch):
    monkeypatch.setattr("sotbus.cli.fast_import.Loader.get_data", None)
    assert load(tmp_path).f() == 1


@pytest.mark.parametrize(("value", "later_s"), [(2, 5), (22, 0)])
def test_an_edit_is_seen_by_its_time_or_size(source, tmp_path, value, later_s):
    rewrite(source, f"def f():\n    return {value}\n", later_s)
    assert load(tmp_path).f() == value


@pytest.mark.parametrize("damage", [Path.unlink, lambda path: path.write_bytes(b"other" + path.read_bytes())])
def test_unusable_bytecode_is_compiled_again(source, tmp_path, damage):
    damage(next(source.parent.glob("__pycache__/*")))
    assert load(tmp_path).f() == 1


def test_bytecode_larger_than_one_read_is_loaded_whole(source, tmp_path):
    source.write_text(f"text = {'x' * 200_000!r}\n")
    py_compile.compile(source)
    assert len(load(tmp_path).text) == 200_000


def test_other_modules_are_left_to_importlib(source, tmp_path):
    source.unlink()
    (tmp_path / "other.py").touch()
    assert Finder.find_spec("sotbus.probe", [str(tmp_path)]) is None
    assert Finder.find_spec("plugin.other", [str(tmp_path)]) is None
