"""JSON as frames and mailboxes have it: in UTF-8, without spaces."""

from __future__ import annotations

import json
from typing import Any

_encoder = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False)


def encode_json(value: object) -> str:
    """Encode a value as compact JSON, without escaping non-ASCII text.

    *Errors*: ValueError for NaN and infinity; TypeError.
    """
    return _encoder.encode(value)


def decode_json(data: bytes) -> Any:
    """Parse one JSON document. *Errors*: ValueError, RecursionError."""
    return json.loads(data)
