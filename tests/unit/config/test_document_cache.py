"""The cache of documents never returns a wrong one, and is never a reason to fail."""

import json
import os

import pytest

from sotbus.config.document_cache import DocumentCache

DOCUMENT = {"name": "ключ", "more": [1, 0.1, True]}


@pytest.fixture
def file(tmp_path):
    (tmp_path / "cache").mkdir()
    return tmp_path / "cache" / "sotbus" / "scan.json"


@pytest.fixture
def cache(file):
    return DocumentCache(str(file.parent), "scan")


def test_a_document_is_returned_only_for_its_key(cache, file):
    cache.write("one", DOCUMENT)
    assert cache.read("one") == DOCUMENT
    assert cache.read("two") is None
    assert (file.stat().st_mode & 0o777, file.parent.stat().st_mode & 0o777) == (0o600, 0o700)


def torn(file):
    file.write_bytes(file.read_bytes()[:-9])


def writable_by_others(file):
    file.chmod(0o666)


def a_link(file):
    file.rename(file.with_name("other"))
    file.symlink_to("other")


def a_fifo(file):
    file.unlink()
    os.mkfifo(file)


def no_document(file):
    file.write_text(json.dumps(json.loads(file.read_text()) | {"document": [1]}))


@pytest.mark.parametrize("spoil", [torn, writable_by_others, a_link, a_fifo, no_document])
def test_a_corrupt_cache_is_replaced(cache, file, spoil):
    cache.write("one", DOCUMENT)
    spoil(file)
    assert cache.read("one") is None
    cache.write("one", DOCUMENT)
    assert cache.read("one") == DOCUMENT


def test_a_cache_of_another_user_is_neither_used_nor_replaced(cache, file, monkeypatch):
    cache.write("one", DOCUMENT)
    before = file.stat()
    monkeypatch.setattr(os, "geteuid", lambda: before.st_uid + 1)
    assert cache.read("one") is None
    cache.write("two", DOCUMENT)
    assert file.stat().st_ino == before.st_ino


def test_a_cache_that_cannot_be_written_is_no_error(cache, file):
    parent = file.parents[1]
    parent.rmdir()
    parent.write_text("")
    cache.write("one", DOCUMENT)
    assert cache.read("one") is None
    assert not parent.is_dir()


def test_a_missing_home_is_not_made(tmp_path):
    DocumentCache(str(tmp_path / "home/.cache/sotbus"), "name").write("one", DOCUMENT)
    assert not (tmp_path / "home").exists()
