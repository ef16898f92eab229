"""The transcripts of the page about unattended agents that need only one box."""

import pytest
from support.doc_examples import page_section
from support.reader import PageAgent, PageBox, PageTerminal, Reader

pytestmark = pytest.mark.slow


@pytest.fixture
def reader():
    with PageBox("vm") as box:
        you = PageTerminal(box)
        you.run("sotbus setup --yes")
        PageTerminal(box, "review").run("sotbus join --name reviewer")
        api = PageAgent(box, "api")
        yield Reader(you=lambda: you, api=lambda: api)


@pytest.mark.parametrize("heading", ["The person's inbox", "Waiting for a reply", "Budget and pauses"])
def test_the_commands_print_what_the_page_shows(reader, heading):
    reader.follow(page_section("unattended.md", heading))
