"""The manual's shell commands survive being pasted into a terminal."""

import re
import textwrap

import pytest
from support.doc_examples import code_blocks, transcript
from support.paths import ROOT

README = ROOT / "README.md"

PITFALLS = {
    "placeholder for the package": r"VERSION|WHEEL|git\+URL|/path/to/",
    "comment that interactive zsh takes for arguments": r"\S +# ",
    "reader of the next line": r"^(sotbus (setup|link|top|notify --add)|ssh)\b(?!.*(--yes|--once| -n |&$)).*\n.",
}


def find_blocks(page):
    """Return a page's fenced and indented blocks of commands, except for scripts."""
    text = page.read_text()
    fenced = [block for block in code_blocks(text, "sh") if not block.startswith("#!")]
    indented = re.findall(r"\n\n( {4}(?:sotbus|uv|pipx) .*\n(?: {4}.*\n)*)", text)
    return [*fenced, *map(textwrap.dedent, indented)]


@pytest.mark.parametrize("pitfall", PITFALLS)
def test_no_block_of_commands_has_a(pitfall):
    blocks = []
    for page in (README, ROOT / "docs/tutorial.md", ROOT / "docs/cluster.md"):
        blocks += [step.command for step in transcript(page.read_text())]
    for page in (README, *ROOT.glob("docs/*.md")):
        if page.name != "commands.md":  # it has synopses, from the help texts
            blocks += find_blocks(page)
    assert [block for block in blocks if re.search(PITFALLS[pitfall], block, re.MULTILINE)] == []
