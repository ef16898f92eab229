import sys
from importlib.metadata import MetadataPathFinder

import pytest


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Lays out a distribution with one plugin, as pip would, and returns its metadata folder."""
    site, modules = tmp_path / "site", []
    site.mkdir()
    monkeypatch.syspath_prepend(site)

    def install(name, source="", groups=("sotbus",), version="1", site=site, distribution=None):
        distribution = distribution or name
        info = site / f"{distribution}-{version}.dist-info"
        info.mkdir(parents=True, exist_ok=True)
        (info / "METADATA").write_text(f"Name: {distribution}\nVersion: {version}\n")
        (info / "entry_points.txt").write_text("".join(f"[{group}]\n{name} = {name}\n" for group in groups))
        (site / f"{name}.py").write_text(source)
        modules.append(name)
        MetadataPathFinder().invalidate_caches()
        return info

    yield install
    for name in modules:
        sys.modules.pop(name, None)
