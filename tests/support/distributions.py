"""Third-party plugins laid out as installed distributions."""

from __future__ import annotations

from pathlib import Path


def lay_out(folder: Path, name: str, points: str, **modules: str) -> None:
    """A distribution with one plugin. :param points: its entry_points.txt. :param modules: text by module's name."""
    info = folder / f"{name}_dist-1.0.dist-info"
    info.mkdir(parents=True)
    (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {name}-dist\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text(points)
    for module, text in modules.items():
        (folder / f"{module}.py").write_text(text)
