"""Which mail a plugin that wraps the folder's delivery gets, and what ``doctor`` says if it gets none."""

import json
import os
import re
import sys

import pytest
from support.distributions import lay_out
from support.paths import ROOT
from support.world import until

ARCHIVE = (ROOT / "examples/plugin/sotbus_flag/archive.py").read_text()

OTHERS = """
from sotbus.api import FolderDelivery, hookimpl

class Reaching:
    def __init__(self, reaches):
        self.reaches = reaches

    async def deliver(self, filing, deadline_s):
        raise AssertionError

    async def serve(self, inbound):
        pass

class Plugin:
    def __init__(self, make):
        self.make = make

    @hookimpl
    def sotbus_delivery(self, box):
        return self.make(box)

inbound = Plugin(lambda box: Reaching(lambda destination: False))
anywhere = Plugin(lambda box: Reaching(lambda destination: True))
pager = Plugin(lambda box: Reaching(lambda to: (to.node, to.mailbox) == (box.name, "pager")))
plain = Plugin(lambda box: FolderDelivery.of(box, ""))
"""

NAMES = ("inbound", "anywhere", "pager", "plain")
POINTS = "[sotbus]\narchive = archive\n" + "".join(f"{name} = others:{name}\n" for name in NAMES)


def install(site, plugins):
    lay_out(site.base / "site", "audit", POINTS, archive=ARCHIVE, others=OTHERS)
    site.more_environ["PYTHONPATH"] = str(site.base / "site")
    (site.settings / "config.toml").write_text(f"extra_plugins = {json.dumps(plugins)}\n")


def restart_with(site, line):
    """Replace the config file's list of plugins."""
    site.process.end()
    path = site.settings / f"{site.host}.toml"
    path.write_text(re.sub(r"^plugins = .*", line, path.read_text()))
    site.process = site.begin()
    site.until_linked()


def check(site):
    checks = json.loads(site.command("doctor", "--json").stdout)
    return next(check for check in checks if check["name"] == "plugins")


def archived(site):
    path = site.home / "archive.jsonl"
    lines = path.read_text().splitlines() if path.exists() else []
    return [json.loads(line)[2] for line in lines]


def test_doctor_says_why_an_extra_delivery_gets_no_mail_and_its_remedy_works(federation):
    desk = federation.site("ann.desk")
    install(desk, ["archive"])
    federation.start()
    web = desk.agent("web")
    web.ok("send", "web", "before")
    found = check(desk)
    assert "'archive' gets no mail, because 'filesystem' comes first" in found["text"]
    assert str(desk.settings / "desk.toml") in found["remedy"]

    restart_with(desk, re.search(r"plugins = \[.*\]", found["remedy"])[0])
    web.ok("send", "web", "after")
    assert archived(desk) == ["after"]
    assert not check(desk)["remedy"]


def test_a_delivery_is_unused_only_if_it_wants_local_mail_and_has_no_other_use(federation):
    desk, gpu = federation.site("ann.desk"), federation.site("ann.gpu")
    install(desk, NAMES)
    federation.start()
    assert desk.state()["unused_deliveries"] == {"anywhere": "filesystem"}
    desk.agent("pager")
    until(lambda: "pager" in desk.state()["unused_deliveries"])
    desk.trust(gpu)
    assert desk.state()["unused_deliveries"] == {"pager": "filesystem"}


@pytest.mark.slow
def test_a_wrapper_sees_the_mail_that_the_reference_lists(federation):
    desk, gpu = federation.site("ann.desk"), federation.site("ann.gpu")
    federation.star(desk, gpu)
    install(desk, [])
    federation.start()
    restart_with(desk, 'plugins = ["archive", "filesystem", "zmq"]')
    web, api, train = desk.agent("web"), desk.agent("api"), gpu.agent("train")
    desk.agent(label="design")
    desk.service("guard")

    asked = web.send("api", "handle")["id"]
    web.ok("send", "--key", "k", "@api", "@handle with a key")
    web.ok("send", "--all", "all")
    train.ok("send", "api@desk", "handle, from afar")
    train.ok("comm", "send", "@api", "plain, from afar")
    with_plugin = os.pathsep.join([desk.more_environ["PYTHONPATH"], *sys.path])
    assert web.run("comm", "send", "@api", "plain", PYTHONPATH=with_plugin)[0] == 0
    assert web.run("send", "--broadcast", "broadcast", PYTHONPATH=with_plugin)[0] == 0
    seen = archived(desk)
    assert seen == [
        "handle",
        "@handle with a key",
        "all",
        "handle, from afar",
        "plain, from afar",
        "plain",
        "broadcast",
    ]

    api.ok("reply", asked, "reply")
    web.ok("send", "train@gpu", "outgoing")
    web.ok("run", "--", "true")
    web.ok("run", "--to", "api", "--", "true")
    until(lambda: sum("succeeded" in text for text in desk.texts()) == 2)
    for sender in (web, train):
        for name in (api.id, "design", "guard", "human"):
            sender.ok("send", f"{name}@desk", name)
    assert archived(desk) == seen

    desk.agent("script", harness="program").ok("run", "--", "true")
    until(lambda: "succeeded" in archived(desk)[-1])
    web.ok("send", "--key", "k", "@api", "@handle with a key")
    assert archived(desk)[-1] == "@handle with a key"
