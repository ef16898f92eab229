"""``make bench`` measures the release with the release's own code."""

import subprocess
from pathlib import Path

import pytest

from benchmarks.checkout import BenchmarkError, install, last_release

ORIGINS = """
import importlib.metadata, sotbus
print(sotbus.__cached__)
for plugin in importlib.metadata.entry_points(group="sotbus"):
    print(plugin.load().__cached__)
"""


@pytest.mark.slow
def test_the_release_runs_a_benchmark_with_its_own_compiled_code(tmp_path):
    release = install(last_release(), tmp_path)
    assert release.measure("hook.cold", tiny=True, quiet=True)
    # A hook or a node gets no variable and no working directory that could select the code.
    origins = subprocess.check_output([release.python, "-B", "-c", ORIGINS], env={}, cwd="/", text=True).splitlines()
    assert len(origins) > 10
    assert [path for path in map(Path, origins) if not (path.is_relative_to(release.source) and path.exists())] == []
    assert release.python.with_name("sotbus").read_text().startswith(f"#!{release.python}\n")
    with pytest.raises(BenchmarkError, match="No module named"):
        release.measure("newer.benchmark", quiet=True)


def test_a_commit_that_is_not_in_the_history_is_named(tmp_path):
    with pytest.raises(BenchmarkError, match="archive 0000000 failed"):
        install("0000000", tmp_path)
