"""The README's exchange and its service. tests/packaging/test_newcomer.py follows its installation."""

import pytest
from support.doc_examples import code_blocks
from support.paths import ROOT
from support.reader import PageAgent, PageBox, PageTerminal, Reader
from support.world import until

README = (ROOT / "README.md").read_text()


def hide_notes(command):
    """Drop the note of ``ask`` on what the recipient is doing, which depends on timing."""
    return f"{command} 2>/dev/null" if command.startswith("sotbus ask ") else command


def test_an_agent_and_the_service_answer_as_the_readme_shows():
    exchange, service = README.split("## A service in Python")
    with PageBox("vm") as box:
        terminal = PageTerminal(box)
        terminal.run("sotbus setup --yes")
        you = PageTerminal(box)
        api = PageAgent(box, "api")
        reader = Reader(hide_notes, you=lambda: you, api=lambda: api)
        reader.follow(exchange)

        box.write("shouter.py", *code_blocks(service, "python"))
        terminal.start("python shouter.py")
        until(lambda: "shouter" in you.run("sotbus recipients"))
        reader.follow(service)


@pytest.mark.slow
def test_an_answered_question_succeeds_outside_the_folder_of_the_handle():
    with PageBox("vm") as box:
        terminal = PageTerminal(box)
        terminal.run("sotbus setup --yes && sotbus join left")
        box.write("shouter.py", *code_blocks(README, "python"))
        PageTerminal(box).start("python shouter.py")
        until(lambda: "shouter" in terminal.run("sotbus recipients"))
        shown = terminal.run("cd /usr; sotbus ask shouter hello 2>&1; echo status $?")
        assert "HELLO" in shown
        assert "may show this reply again" in shown
        assert "status 0" in shown
