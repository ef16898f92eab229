"""Each ``sotbus run`` loads the ``slurm`` plugin, so that must be cheap."""

import subprocess
import sys

import pytest


@pytest.mark.quick
def test_recognising_a_submission_does_not_import_the_ssh_plugin():
    script = (
        "import sys; from sotbus_slurm import hooks, settings;"
        "hooks.sotbus_scheduler(settings.SlurmSettings(clusters=('hpc',))).clusters['hpc'].is_submission(['ssh']);"
        "assert {'sotbus_ssh', 'trio'}.isdisjoint(sys.modules)"
    )
    subprocess.run([sys.executable, "-c", script], check=True)
