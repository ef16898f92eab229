"""A login pool in a home folder on real NFS, where each host caches attributes and missing names."""

import shlex
import sys

import pytest
from lab.lab import Lab
from lab.node_box import wait_until
from support.pool_agent import agent_command

pytestmark = pytest.mark.lab


def test_an_agent_on_another_host_is_woken_and_replies_to_the_first(lab_tools, tmp_path):
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/sotbus").write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -m sotbus "$@"\n')
    (tmp_path / "bin/sotbus").chmod(0o755)
    with Lab(("a", "b"), options="hard,actimeo=600") as lab:
        home, first, second = lab.new_folder(), lab.box("a"), lab.box("b")
        environ = {"HOME": home, "PATH": "/run/bin:/usr/bin:/bin", "XDG_RUNTIME_DIR": "/run"}
        for box in (first, second):
            (disk := tmp_path / box.name).mkdir()
            box.mount("/run/bin", "none", "hostfs", str(tmp_path / "bin"))
            box.mount("/var/tmp", "none", "hostfs", str(disk))
            box.call("open('/etc/hosts', 'a').write(line)", line=f"{lab.addresses['a']} a\n")

        def run(box, script, status=0):
            done = box.run(["/bin/sh", "-ec", script], environ, home, timeout_s=300)
            assert done.returncode == status, done
            return done.stdout + done.stderr

        run(first, "mkdir -p .config/sotbus worker")
        assert "run 'sotbus setup'" in run(second, "sotbus recipients", 1)  # it now caches that there is no pool
        assert "a is their hub: open TCP port 7710" in run(first, "sotbus setup --yes --pool '[ab]'")
        second.spawn(["/bin/sh", "-c", f"{agent_command('worker')} >/var/tmp/log 2>&1"], environ, f"{home}/worker")
        log = tmp_path / "b/log"
        wait_until(lambda: log.exists() and "started" in log.read_text(), "the agent's start")
        answers = run(
            first, "sotbus join --name asker; for to in worker worker@b; do sotbus ask --wait 120s $to hi; done"
        )
        assert answers.count("answer of worker") == 2, log.read_text()
        assert (tmp_path / "b/sotbus-state-0-b/node.db").exists()
        assert "with the hub a; enrolled: a, b" in run(second, "sotbus doctor")
