"""JSON without the ``json`` package reads as that package does, also where the C code is missing."""

from __future__ import annotations

import json
import runpy
import subprocess
import sys
from typing import Any

import pytest

from sotbus import lean_json

pytestmark = pytest.mark.quick

TEXTS = (
    '{"a": [1, -0.5, "\\u00e9", null, true]}', ' \n[1]\t\r ', "1", '"x"', "[9999999999999999999999]", "NaN",
    "", "  ", "{", "[1,]", "[1] 2", "x", '{"a" 1}', '"a\nb"', "\u00a01", "1\u00a0",
)  # fmt: skip


def outcome(decoder: Any, text: str) -> object:
    try:
        return repr(decoder.decode(text))
    except ValueError as error:
        return str(error)


@pytest.mark.parametrize("missing", [None, "_json"])
def test_decoding_matches_the_json_module(missing: str | None, monkeypatch: pytest.MonkeyPatch) -> None:
    if missing:
        monkeypatch.setitem(sys.modules, missing, None)
    hooks = {"parse_constant": lambda text: f"constant {text}", "parse_int": float, "parse_float": str}
    lean = runpy.run_path(str(lean_json.__file__))["Decoder"](**hooks)
    for text in TEXTS:
        assert outcome(lean, text) == outcome(json.JSONDecoder(**hooks), text)  # type: ignore[arg-type]


@pytest.mark.parametrize("missing", [None, "_json"])
def test_encoding_matches_the_json_module(missing: str | None, monkeypatch: pytest.MonkeyPatch) -> None:
    if missing:
        monkeypatch.setitem(sys.modules, missing, None)
    for value in ("é\n\udc80😀", None, 1e300, float("nan"), {"a": [1, -0.5, True, (), {}], 2: {"b": '"'}}):
        assert lean_json.dumps(value) == json.dumps(value)
    with pytest.raises(TypeError, match="not JSON serializable"):
        lean_json.dumps({"a": {1}})


def test_errors_match_the_json_module_even_before_it_is_imported() -> None:
    """CPython 3.11's C code makes a SystemError of a refusal there."""
    code = """
import sys
from sotbus.wire.lean_json import Decoder
assert "json" not in sys.modules
try:
    Decoder(parse_constant=float).decode("{")
except ValueError as error:
    print(error)
"""
    run = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert run.stdout == "Expecting property name enclosed in double quotes: line 1 column 2 (char 1)\n"
