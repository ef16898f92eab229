"""SIGKILL of the hooks that show mail and mark it as read: mail that the model has not received stays unread."""

import json
import shutil

import pytest
from faults.killpoints import TRACELESS, answer
from faults.survival import survive

from sotbus.agents.hook.announce import announce_at_wake
from sotbus.agents.hook.call import HookCall
from sotbus.agents.hook.offer import settle
from sotbus.client.session.join import join
from sotbus.client.session.mail import own_mailboxes
from sotbus.folder.settings import Settings
from sotbus.plugin.base_harness import BaseHarness

pytestmark = [pytest.mark.faults, pytest.mark.slow]

ORIGIN = {"kind": "instance", "id": "u", "node": "vm", "attested": True}


def test_a_killed_hook_never_hides_mail(shm_world):
    client = shm_world.client("lead", settings=Settings(wake_text=True))
    client.environ["XDG_CACHE_HOME"] = str(shm_world.base / "cache")
    handle = join(client, name="lead").handle

    def call(**fields):
        return HookCall(BaseHarness(), "tool", {"shows_text": True, **fields}, client.environ)

    def deliver(text):
        with shm_world.inbox(handle).open("a") as inbox:
            print(json.dumps({"from": "u@vm", "to": handle, "msg": text, "sotbus": {"origin": ORIGIN}}), file=inbox)

    def unread():
        return [json.loads(line)["msg"] for line in own_mailboxes(client).read(print)[0].lines]

    def prepare():
        shutil.rmtree(client.folder.cursors, ignore_errors=True)
        client.folder.ensure()
        shm_world.inbox(handle).write_text("")
        deliver("offered")

    def hooks():
        output = json.loads(announce_at_wake(call(), client))
        answer(output["offer"])
        deliver("later")
        settle("tool", call(shown=[output["offer"]]), client)

    def check(point):
        later = ["later"] if "later" in shm_world.inbox(handle).read_text() else []
        if point.answered:
            assert unread() in (["offered", *later], later)
            settle("turn-end", call(shown=[point.answered.strip()]), client)
            assert unread() == later
        else:
            settle("turn-end", call(shown=[]), client)
            assert unread() == ["offered"]

    assert len(survive("hooks that show mail and mark it as read", hooks, prepare, check, TRACELESS)) > 20
