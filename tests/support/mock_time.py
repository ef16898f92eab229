"""A mock clock for inherited tests, which cannot name the fixture ``autojump_clock`` as pytest-trio requires."""

import pytest
import trio
import trio.testing


class InMockTime:
    """A mixin that runs a contract suite with a clock that jumps whenever all tasks wait."""

    @pytest.fixture(autouse=True)
    def mock_time(self, monkeypatch):
        run, clock = trio.run, trio.testing.MockClock(autojump_threshold=0)
        monkeypatch.setattr(trio, "run", lambda *arguments, **options: run(*arguments, **options | {"clock": clock}))
