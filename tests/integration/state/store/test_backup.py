"""The backup of docs/operations.md, restored on a new machine."""

import os
import shutil
import subprocess

import pytest
from support.world import until


@pytest.mark.slow
@pytest.mark.never_rerun
def test_three_folders_and_a_new_lock_record_restore_mail_and_links(federation, tmp_path):
    ann, bob = map(federation.site, ("ann.vm", "bob.lab"))
    federation.link(ann, bob, view=False)
    ann.start()
    ann.process.until_said("READY=1")
    agent = ann.agent("api")
    assert agent.send("human", "for the person")["outcome"] == "delivered"
    assert agent.send("human@bob.lab", "held")["outcome"] == "held"
    assert ann.command("send", "--from", "cron", "@api", "for the handle").returncode == 0
    agent.end()
    ann.process.end()

    folders = (ann.settings, ann.home, ann.base / "state" / "sotbus")
    subprocess.run(["tar", "-cPf", tmp_path / "backup.tar", *folders], check=True)
    for folder in folders:
        shutil.rmtree(folder)
    subprocess.run(["tar", "-xPf", tmp_path / "backup.tar"], check=True)
    ann.more_environ["TEST_MACHINE_ID"] = "e" * 32
    assert "inbox-lock-manager" in ann.command("doctor").stdout
    os.unlink(ann.folder.manager_record)
    assert ann.command("init").returncode == 0

    federation.start()
    assert until(bob.texts) == ["held"]
    assert "for the person" in ann.command("human").stdout
    ann.agents.clear()  # the next one has the same project
    agent = ann.agent("api")
    assert ann.command("send", "--from", "cron", "@api", "new").returncode == 0
    assert [line["msg"] for line in agent.mail()] == ["for the handle", "new"]
