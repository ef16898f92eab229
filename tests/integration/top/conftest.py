import pytest


@pytest.fixture
def linked(federation):
    """Two running nodes of one user."""
    here, there = federation.site("ann.vm"), federation.site("ann.gpu")
    federation.star(here, there)
    federation.start()
    return here, there
