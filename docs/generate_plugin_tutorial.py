"""Copy the files of ``examples/plugin`` into the code blocks of ``write-a-plugin.md``."""

import re
from pathlib import Path

PAGE = Path(__file__).with_name("write-a-plugin.md")
PACKAGE = Path(__file__).parents[1] / "examples/plugin"

BLOCK = re.compile(r"(?P<start>^### `(?P<file>[^`]+)`\n.*?^```\w+\n).*?^(?=```$)", re.MULTILINE | re.DOTALL)


def fill(block: re.Match[str]) -> str:
    return block["start"] + (PACKAGE / block["file"]).read_text(encoding="utf-8")


if __name__ == "__main__":
    PAGE.write_text(BLOCK.sub(fill, PAGE.read_text(encoding="utf-8")), encoding="utf-8")
