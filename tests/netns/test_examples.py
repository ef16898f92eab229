"""The steps in the headers of ``conf/*.toml`` give addresses and replies, and repeating them changes nothing."""

import json
import re
from dataclasses import replace

import pytest
from netns.examples import follow_examples
from support.config_files import load_config

pytestmark = pytest.mark.lab


def node_pid(shell):
    return re.search(r"pid (\d+)", shell.run("sotbus node"))[1]


def follow_twice(examples):
    """Check that a second run leaves the nodes running, and each file in the homes except the nodes' own data."""
    files = "find ~ -type f ! -path '*/.cache/*' ! -path '*/.local/state/*' -exec md5sum {} + | sort"
    results = []
    for _ in range(2):
        follow_examples(examples)
        results.append([(node_pid(shell), shell.run(files).splitlines()) for shell in examples])
    assert results[0] == results[1]


def ask(sender, recipient):
    for shell in (sender, recipient):
        shell.run(f"sotbus join --name {shell.box.name}")
    name = recipient.box.name
    sender.start(f"sotbus ask {name}@{recipient.user}.{name} 'which checkpoint?'")
    question = re.search(r"id (\w{26})", recipient.run("sotbus poll --wait 60"))[1]
    recipient.run(f"sotbus reply {question} 'step 4200'")
    assert "step 4200" in sender.finish()


def test_a_hub_on_a_shared_home_gets_another_box_and_a_new_key_without_a_restart(network):
    gpu, desk = network.shell("gpu", home="nfs4"), network.shell("desk", home="nfs4")
    follow_twice({gpu: "hub", desk: "shared-home"})
    assert [load_config(shell.config).node_state for shell in (gpu, desk)] == ["/var/tmp/sotbus-state-1000"] * 2
    before, laptop = node_pid(gpu), network.shell("laptop")
    follow_examples({gpu: "hub", laptop: "laptop-dial-out"})
    entries = [shell.peers()["ann.gpu"] for shell in (desk, laptop)]
    gpu.run(re.search(r"for box in .*", gpu.run("sotbus keys new --replace"))[0])
    key = json.loads(gpu.run("sotbus keys show --json"))["public_key"]
    assert [shell.peers()["ann.gpu"] for shell in (desk, laptop)] == [replace(old, public_key=key) for old in entries]
    ask(laptop, desk)
    assert node_pid(gpu) == before


def test_a_laptop_and_a_cluster(network):
    gpu, laptop = network.shell("gpu", home="nfs4"), network.shell("laptop")
    follow_twice({gpu: "laptop-and-cluster", laptop: "laptop-and-cluster"})
    ask(gpu, laptop)


def test_two_people(network):
    desk, lab = network.shell("desk"), network.shell("lab", "bob")
    follow_twice({desk: "federated", lab: "federated"})
    ask(desk, lab)
