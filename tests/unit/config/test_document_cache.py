"""The config file's document, kept between commands: never another one than the parser's, never a reason to fail."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from pathlib import Path

import pytest
import tomli

from sotbus.config import loader as config
from sotbus.errors import ConfigError

TEXT = '[message]\nmax_bytes = 5\n[plugin.nfs]\nname = "ключ"\nmore = {a = [1, 0.1, true], "b c" = -0.0}\n'


class Home:
    """A config file and a cache folder. ``parsed`` has what the TOML parser was given."""

    def __init__(self, base: Path) -> None:
        self.file = base / "c.toml"
        self.cache = base / "cache" / "sotbus"
        self.kept = self.cache / "c.toml.json"
        self.cache.parent.mkdir()
        self.parsed: list[str] = []

    def load(self, text: str | None = None) -> config.Config:
        if text is not None:
            self.file.write_text(text)
        return config.load(str(self.file), str(self.cache))


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Home:
    made, loads = Home(tmp_path), tomli.loads

    def counted(text: str) -> object:
        made.parsed.append(text)
        return loads(text)

    monkeypatch.setattr(tomli, "loads", counted)
    return made


def test_a_file_is_parsed_once_and_has_the_same_settings_and_lines_afterwards(home: Home) -> None:
    first, second = home.load("\ufeff" + TEXT), home.load()
    assert home.parsed == [TEXT]
    assert second.max_text_bytes == 5
    assert repr(second.plugin_tables) == repr(first.plugin_tables)
    table = next(iter(first.files[0].document))
    assert second.locate((table,)) == first.locate((table,)) != (first.path, None)
    assert (home.kept.stat().st_mode & 0o777, home.cache.stat().st_mode & 0o777) == (0o600, 0o700)


def test_an_edit_that_preserves_size_and_times_is_detected(home: Home) -> None:
    home.load(TEXT)
    before = home.file.stat()
    home.file.write_text(TEXT.replace("= 5", "= 6"))
    os.utime(home.file, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert home.load().max_text_bytes == 6
    assert home.load().max_text_bytes == 6
    assert len(home.parsed) == 2


def test_an_error_in_a_cached_document_is_reported_with_its_line(home: Home) -> None:
    for _ in range(2):
        with pytest.raises(ConfigError, match=r"c\.toml:3: \[message\] max_bytes is 'x'"):
            home.load('\n[message]\nmax_bytes = "x"\n')
    assert len(home.parsed) == 1


def test_a_file_that_is_not_toml_is_reported_by_the_parser_each_time(home: Home) -> None:
    home.load(TEXT)
    for _ in range(2):
        with pytest.raises(ConfigError, match=r"c\.toml:2: invalid TOML: .*line 2, column 13"):
            home.load("[message]\nmax_bytes = \n")


@pytest.mark.parametrize(
    "value",
    [
        "when = 2020-01-01",
        "most = inf",
        "most = nan",
        f"most = 1{'0' * 4100}",
        'api_token = "x"',
        'more = [{password = "x"}]',
        'url = "https://me:word@host/"',
    ],
)
def test_secrets_and_non_json_values_are_not_cached(home: Home, value: str) -> None:
    for _ in range(2):
        assert home.load(f"[plugin.nfs]\n{value}\n").plugin_tables["nfs"]
    assert len(home.parsed) == 2
    assert not home.cache.exists()


def torn(kept: Path) -> None:
    kept.write_bytes(kept.read_bytes()[:-9])


def writable_by_others(kept: Path) -> None:
    kept.chmod(0o666)


def a_link(kept: Path) -> None:
    kept.rename(kept.with_name("other"))
    kept.symlink_to("other")


def a_fifo(kept: Path) -> None:
    kept.unlink()
    os.mkfifo(kept)


def no_document(kept: Path) -> None:
    kept.write_text(json.dumps(json.loads(kept.read_text()) | {"document": [1]}))


@pytest.mark.parametrize("spoil", [torn, writable_by_others, a_link, a_fifo, no_document])
def test_a_corrupt_cache_is_replaced(home: Home, spoil: Callable[[Path], None]) -> None:
    home.load(TEXT)
    spoil(home.kept)
    assert [home.load().max_text_bytes, home.load().max_text_bytes] == [5, 5]
    assert len(home.parsed) == 2


def test_a_cache_of_another_user_is_not_used_and_nothing_is_made_in_another_users_home(
    home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    home.load(TEXT)
    before = home.kept.stat()
    monkeypatch.setattr(os, "geteuid", lambda: before.st_uid + 1)
    assert home.load().max_text_bytes == 5
    assert len(home.parsed) == 2
    assert home.kept.stat().st_ino == before.st_ino


@pytest.mark.parametrize("there", ["a file", "nothing"])
def test_a_cache_that_cannot_be_written_is_no_error_and_its_parent_is_not_made(home: Home, there: str) -> None:
    home.cache.parent.rmdir()
    if there == "a file":
        home.cache.parent.write_text("")
    assert home.load(TEXT).max_text_bytes == 5
    assert home.cache.parent.is_file() == (there == "a file")
    assert home.cache.parent.exists() == (there == "a file")
