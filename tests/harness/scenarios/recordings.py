"""Report how the installed agents differ from the recordings that the unit tests replay."""

from pathlib import Path

from harness.compare import differences, newest
from harness.record import record
from harness.sandbox import SCRATCH
from harness.scenario import scenario

RECORDED = Path(__file__).parents[2] / "vectors"


@scenario()
def compare_recordings(box):
    vectors = SCRATCH / "vectors"
    vectors.mkdir()
    record(box.home.programs, SCRATCH / "recorded", vectors)
    for name in ("claude", "codex"):
        print(f"NOTE {name} {box.home.version(name)}, recorded: {newest(name, RECORDED)}")
        for line in differences(name, RECORDED, vectors):
            print(f"NOTE {name} differs from its recording: {line}")
