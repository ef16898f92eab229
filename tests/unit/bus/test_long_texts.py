"""A long text is cut into parts."""

import json

from sotbus.bus.long_texts import cut_part
from sotbus.bus.values import parse_message


def test_the_last_part_is_more_than_the_final_newline():
    line = json.dumps({"from": "x", "to": "y", "repo": "r", "msg": "été\none\n", "ts": "2026-01-01T00:00:00Z"})
    whole = parse_message(line.encode(), "")
    first = cut_part(whole, 0, room=9, measure=lambda part: len(part.text.encode()))
    assert whole.text[first.end :].strip()
