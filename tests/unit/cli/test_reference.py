"""docs/commands.md is generated from the command tree."""

import argparse
import runpy
from pathlib import Path

from sotbus.cli.commands import whole_tree

GENERATOR = runpy.run_path(str(Path(__file__).parents[3] / "docs" / "generate_commands.py"))


def test_the_command_reference_is_current():
    is_current = GENERATOR["PAGE"].read_text(encoding="utf-8") == GENERATOR["page"]()
    assert is_current, "docs/commands.md is stale; run 'make docs' (.venv/bin/python docs/generate_commands.py)"


def test_the_reference_does_not_depend_on_the_terminal(monkeypatch):
    wide = GENERATOR["page"]()
    monkeypatch.setenv("COLUMNS", "30")
    assert GENERATOR["page"]() == wide


def test_the_reference_has_every_visible_option_of_every_command():
    sections = {part.partition("\n")[0]: part for part in GENERATOR["page"]().split("\n### ")}
    for name, parser in whole_tree()[1].items():
        for option, action in parser._option_string_actions.items():
            if action.dest not in ("help", "config", "version"):
                assert (option in sections[name]) == (action.help != argparse.SUPPRESS), (name, option)


def test_the_page_of_obstacles_is_current():
    generator = runpy.run_path(str(GENERATOR["PAGE"].with_name("generate_statuses.py")))
    assert generator["PAGE"].read_text(encoding="utf-8") == generator["page"](), "run 'make docs'"
