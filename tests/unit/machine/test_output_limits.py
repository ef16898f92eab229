"""A page that fits by its measure fits each limit of the agent."""

import json

from hypothesis import given, settings
from hypothesis import strategies as st

from sotbus.machine.output_limits import OutputLimits
from sotbus.plugin.defaults import harnesses


@settings(max_examples=200, derandomize=True, deadline=None)
@given(st.text(st.sampled_from('a"\\\n\t\r\x00\x1bя损😀'), min_size=1, max_size=8), st.integers(1, 400))
def test_a_text_that_fits_is_within_the_bytes_and_the_lines_also_as_json(piece, repeats):
    size = OutputLimits(shell_bytes=1000, lines=50).shell_page
    text = piece * repeats
    assert size.measure(text) >= len(json.dumps(text, ensure_ascii=False).encode()) - len('""')
    assert not size.fits(text) or (size.measure(text) < 1000 and text.count("\n") < 50)


def test_an_unknown_client_gets_no_more_than_any_known_agent():
    unknown = vars(harnesses.output_limits(""))
    for kind in harnesses.known():
        assert all(unknown[name] <= limit for name, limit in vars(kind.output_limits).items()), kind
