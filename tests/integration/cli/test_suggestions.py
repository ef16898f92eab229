"""Suggestions for mistyped names and nodes, from every command that takes one."""

import os

import pytest
from support.held import behind_a_hub

MEANT = {
    "send web@dsek text": "web@desk",
    "send trainer@hbu text": "trainer@hub",
    "send wbe@desk text": "web@desk",
    "send analysis anaylsis -- text": "analysis",
    "ask web@dask text": "web@desk",
    "run --to anaylsis -- true": "analysis",
    "run --to trianer@hub -- true": "trainer@hub",
    "run --to web@dsek -- true": "web@desk",
    f"track --to anaylsis pid:{os.getpid()}": "analysis",
    "recipients --node dsek": "desk",
    "send --all --node dsek text": "desk",
    "peers hbu": "hub",
    "on dsek -- top": "desk",
    "unlink hbu --yes": "hub",
    "keys trust ann.hbu --remove": "ann.hub",
    "pause anaylsis": "analysis",
    "mute anaylsis": "analysis",
    "mute web@dsek": "web@desk",
    "service release gaurd": "guard",
    "spawn --resume anaylsis": "analysis",
    "log anaylsis": "analysis",
}


@pytest.mark.slow
def test_each_command_suggests_what_was_meant(federation):
    desk, hub, laptop = behind_a_hub(federation)
    desk.agent("web")
    hub.agent("trainer")
    laptop.agent("analysis")
    laptop.service("guard")
    asker = laptop.agent("asker")
    asker.ok("recipients")  # the hub names its spokes
    for line, meant in MEANT.items():
        status, _, errors = asker.run(*line.split())
        assert (status, f"hint: did you mean {meant}?" in errors) == (1, True), (line, errors)
    assert "did you mean" not in asker.run("send", "web@elsewhere", "text")[2]
    asker.ok("run", "--to", "web@desk", "--", "true")


@pytest.mark.slow
def test_the_start_of_a_name_or_its_project_suggests_it_on_every_own_box(federation):
    desk, hub, laptop = behind_a_hub(federation)
    bob = federation.site("bob.lab")
    federation.link(bob, hub)
    bob.start()
    bob.until_linked()
    hub.agent("api-hub"), laptop.agent("web-laptop"), desk.agent("db"), desk.agent("trainer")
    asker, stranger = laptop.agent("asker"), bob.agent("stranger")
    asker.ok("recipients")  # the hub names its spokes
    for word, meant in {
        "web": "web-laptop",
        "api": "api-hub@hub",
        "api@hub": "api-hub@hub",
        "train": "trainer@desk",
        "train@desk": "trainer@desk",
        "project1@desk": "trainer@desk",
    }.items():
        assert f"did you mean {meant}" in asker.send(word)["hint"], word
        assert "did you mean" not in str(stranger.send(word)), word
    assert [text for site in federation.sites for text in site.texts()] == []


def test_a_colleague_gets_no_suggestion_of_a_box(federation):
    hub, gpu, bob = map(federation.site, ("ann.hub", "ann.secret", "bob.lab"))
    federation.star(hub, gpu)
    bob.trust(hub, default_route=True)
    hub.trust(bob, allow=("send", "reply", "forward"))
    federation.start()
    stranger = bob.agent("stranger")
    for words in (("send", "web@secert", "text"), ("recipients", "--node", "secert")):
        status, out, errors = stranger.run(*words)
        assert (status, "secret" in out + errors) == (1, False), errors
