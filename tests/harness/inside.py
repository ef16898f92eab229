"""Run one scenario.

`__main__.py` starts this inside a sandbox, with the name, the ``node_modules`` folder, and the folder of its cluster.
"""

import shutil
import sys
from pathlib import Path

from harness.box import Box
from harness.home import Home
from harness.model import serve_model
from harness.sandbox import SCRATCH
from harness.scenario import load_scenarios


def main(name, programs, cluster=None):
    assert SCRATCH.is_mount(), "not in the sandbox; use 'make harness'"
    scenario = load_scenarios()[name]
    with serve_model() as model:
        box = Box(Home(SCRATCH / "me", model.url, Path(programs)), model)
        box.environ |= scenario.environ
        if scenario.is_extended_only:
            box.hide_default_agents()
        if cluster:
            (box.home.path / ".ssh").mkdir(mode=0o700, parents=True)
            shutil.copy(f"{cluster}/config", box.home.path / ".ssh/config")
        try:
            box.set_up(scenario.extended, scenario.own_command, scenario.arguments)
            scenario.function(box, *scenario.arguments)
            assert not model.pending, "an agent started an unexpected turn"
        except Exception:
            box.dump()
            raise


if __name__ == "__main__":
    main(*sys.argv[1:])
