"""Copy the files of ``examples`` into the code blocks of the pages that explain them."""

import re
from functools import partial
from pathlib import Path

ROOT = Path(__file__).parents[1]
PAGES = {"docs/write-a-plugin.md": "examples/plugin", "docs/services.md": "examples/service"}

BLOCK = re.compile(r"(?P<start>^### `(?P<file>[^`]+)`\n.*?^```\w+\n).*?^(?=```$)", re.MULTILINE | re.DOTALL)


def fill(folder: Path, block: re.Match[str]) -> str:
    return block["start"] + (folder / block["file"]).read_text(encoding="utf-8")


if __name__ == "__main__":
    for name, folder in PAGES.items():
        page = ROOT / name
        text = BLOCK.sub(partial(fill, ROOT / folder), page.read_text(encoding="utf-8"))
        page.write_text(text, encoding="utf-8")
