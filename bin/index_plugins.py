"""Write the index of the bundled plugins into sotbus/package.py. Run it with ``make plugin-index``.

The names and their order come from the entry points in pyproject.toml, and the hooks from the plugins themselves.
"""

import re
import sys
import tomllib
from importlib import import_module
from pathlib import Path

ROOT = Path(__file__).parents[1]

TARGET = ROOT / "sotbus" / "package.py"

INDEX = re.compile(r"^BUNDLED_PLUGINS = \{$.*?^\}$", re.MULTILINE | re.DOTALL)


def declared_hooks() -> dict[str, list[str]]:
    """Return the hooks that each bundled plugin implements, without the prefix ``sotbus_``."""
    entry_points = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["entry-points"]["sotbus"]
    return {
        plugin: sorted(
            name.removeprefix("sotbus_")
            for name, member in vars(import_module(module)).items()
            if hasattr(member, "sotbus_impl")  # set by @hookimpl
        )
        for plugin, module in entry_points.items()
    }


def with_current_index(source: str) -> str:
    """Return the source of the target with its index rebuilt."""
    rows = "".join(f'    "{plugin}": "{" ".join(hooks)}",\n' for plugin, hooks in declared_hooks().items())
    return INDEX.sub(f"BUNDLED_PLUGINS = {{\n{rows}}}", source)


if __name__ == "__main__":
    sys.path += map(str, ROOT.glob("plugins/*"))  # a new plugin is not installed yet
    TARGET.write_text(with_current_index(TARGET.read_text()))
