"""Messages to many across real nodes: who gets a copy, and what is said about boxes that cannot be asked."""

import json
import shlex
import signal
from contextlib import contextmanager

import pytest
from support.agents import OWN
from support.federation import NFS3, NFS4, TALK
from support.world import until


def send_many(sender, *words):
    """The exit status, and the result or error for each target."""
    status, out, errors = sender.run("send", "--json", *words)
    results = [json.loads(line) for line in out.splitlines()]
    by_target = {result.get("target") or result["to"]["address"]: result for result in results}
    assert len(by_target) == len(results), (out, errors)
    return status, by_target


def outcomes(sender, *words):
    status, results = send_many(sender, *words)
    return status, {to: result.get("outcome") or result["error"] for to, result in results.items()}


def texts(member):
    return [line["msg"] for line in member.mail()]


@contextmanager
def frozen(site):
    site.process.tell(signal.SIGSTOP)
    try:
        yield
    finally:
        site.process.tell(signal.SIGCONT)


@pytest.fixture
def star(federation):
    sites = [federation.site(f"ann.{host}") for host in ("hub", "gpu", "rig")]
    federation.star(*sites)
    federation.start()
    return sites


@pytest.mark.quick
def test_all_reaches_the_agents_of_every_box_and_a_topic_its_listeners(star):
    hub, gpu, rig = star
    lead, near, web, train = gpu.agent("lead"), gpu.agent("near"), hub.agent("web"), rig.agent("train")
    panel = rig.agent("panel", harness="program")
    for member in (lead, train, panel):
        member.ok("status", "--topics", "Cryostat, gpu")

    delivered = dict.fromkeys(["near@ann.gpu", "web@ann.hub", "train@ann.rig"], "delivered")
    assert outcomes(lead, "--all", "stop") == (0, delivered)
    assert outcomes(lead, "--topic", "cryoSTAT", "warm") == (
        0,
        {"train@ann.rig": "delivered", "panel@ann.rig": "delivered"},
    )
    assert outcomes(lead, "--all", "--node", "rig", "only") == (0, {"train@ann.rig": "delivered"})

    marks = [(line["msg"], line["sotbus"]["many"], line["sotbus"].get("topic")) for line in train.mail()]
    assert marks == [("stop", True, None), ("warm", True, "cryoSTAT"), ("only", True, None)]
    assert [texts(member) for member in (lead, near, web, panel)] == [[], ["stop"], ["stop"], ["warm"]]
    listed = web.ok("recipients", "--topic", "GPU").splitlines()
    assert sorted(row.split()[0] for row in listed) == ["lead@gpu", "panel@rig", "train@rig"]
    assert all("topics: Cryostat / gpu" in row for row in listed)


@pytest.mark.slow
def test_a_hung_box_is_named_and_a_retry_reaches_only_it(star):
    hub, gpu, rig = star
    lead, web, train = hub.agent("lead"), gpu.agent("web"), rig.agent("train")
    with frozen(rig):
        assert outcomes(lead, "--all", "--key", "k", "stop") == (1, {"web@ann.gpu": "delivered", "ann.rig": "unasked"})
        assert outcomes(lead, "--all", "--node", "gpu", "again") == (0, {"web@ann.gpu": "delivered"})
    until(lambda: outcomes(lead, "--all", "--key", "k", "stop")[0] == 0)  # a node refuses requests just after a suspend
    assert texts(web) == ["stop", "again"]
    assert texts(train).count("stop") == 1


@pytest.mark.slow
@pytest.mark.parametrize("audience", [("--topic", "gpu"), ("--all",)], ids=["topic", "all"])
def test_a_key_follows_a_session_whose_handle_has_moved(star, audience):
    hub, gpu, rig = star
    lead = gpu.agent("lead")
    listeners = {site: site.agent(f"web-{site.host}") for site in (gpu, hub, rig)}
    for listener in listeners.values():
        listener.ok("status", "--topics", "gpu")
    assert outcomes(lead, *audience, "--key", "k", "stop")[0] == 0
    assert [texts(listener) for listener in listeners.values()] == [["stop"]] * 3

    heirs = []
    for site, listener in listeners.items():
        listener.ok("join", f"new-{site.host}", "--expertise", "gpu")
        heirs.append(site.agent(f"web-{site.host}"))
        heirs[-1].ok("status", "--topics", "gpu")
    status, out, errors = lead.run("send", *audience, "--key", "k", "stop")
    assert (status, len(out.splitlines())) == (0, 6), errors
    assert [texts(listener) for listener in listeners.values()] == [[]] * 3
    assert [texts(heir) for heir in heirs] == [["stop"]] * 3


@pytest.mark.slow
def test_a_reply_is_printed_while_a_hung_box_is_still_awaited(star):
    hub, gpu, rig = star
    lead, web = hub.agent("lead"), gpu.agent("web")
    ended, printed = hub.base / "ended", hub.base / "printed"
    ask = shlex.join([*OWN, "ask", "--all", "--body", "files?"])
    with frozen(rig):
        lead.leave_command(ended, hub.base / "errors", "sh", "-c", f"exec {ask} >{shlex.quote(str(printed))}")
        (question,) = until(web.mail)
        web.ok("reply", question["sotbus"]["id"], "parser.py")
        until(lambda: printed.read_text() == "parser.py\n")
        until(lambda: ended.exists() and ended.read_text())
    assert ended.read_text() == "1"
    assert "FAILED -> ann.rig: " in (hub.base / "errors").read_text()


def test_a_box_that_roams_is_named_without_failing_also_through_the_hub(federation):
    hub, gpu, laptop = (federation.site(f"ann.{host}") for host in ("hub", "gpu", "laptop"))
    federation.star(hub, gpu)
    federation.star(hub, laptop, view=False)
    hub.more_config = gpu.more_config
    federation.start()
    web, train, note = hub.agent("web"), gpu.agent("train"), laptop.agent("note")
    assert outcomes(train, "--all", "one") == (0, {"web@ann.hub": "delivered", "note@ann.laptop": "delivered"})

    laptop.process.end()
    hub.until_links(laptop.name, up=False)
    for sender in (web, train):
        status, results = send_many(sender, "--all", "two")
        assert (status, results["ann.laptop"]["error"], results["ann.laptop"]["roams"]) == (0, "unasked", True)
    assert texts(note) == ["one"]

    laptop.start()
    laptop.until_linked()
    hub.process.end()
    laptop.until_links(up=False)
    status, results = outcomes(note, "--all", "three")
    assert (status, results["ann.hub"], results["--all"]) == (1, "unasked", "not_found")


@pytest.mark.parametrize("mount", [NFS3, NFS4])
def test_each_session_of_a_shared_folder_gets_one_copy_from_its_own_box(federation, mount):
    hub, one, two = (federation.site(f"ann.{host}") for host in ("hub", "one", "two"))
    federation.star(hub, one, two, role="guest")
    federation.share_folder(hub, {one: mount, two: mount} | ({hub: mount} if mount == NFS4 else {}))
    federation.start()
    members = {f"{site.host}-agent@{site.name}": site.agent(f"{site.host}-agent") for site in (hub, one, two)}
    for member in members.values():
        member.ok("status", "--topics", "gpu")
    killed = two.agent("killed")
    killed.ok("status", "--topics", "gpu")
    killed.end()

    for address, sender in members.items():
        others = {other: "delivered" for other in members if other != address}
        for selection in (["--all"], ["--topic", "gpu"]):
            assert outcomes(sender, *selection, address) == (0, others)
        assert [texts(members[other]) for other in others] == [[address, address]] * 2
    sender = members["hub-agent@ann.hub"]
    assert outcomes(sender, "--all", "--node", "one", "narrow") == (0, {"one-agent@ann.one": "delivered"})

    two.process.end()
    hub.until_links(two.name, up=False)
    status, results = outcomes(sender, "--all", "--key", "k", "stop")
    assert (status, results["ann.two"], results["two-agent@ann.hub"]) == (1, "unasked", "delivered")
    two.start()
    two.until_linked()
    hub.until_links(up=True)
    assert outcomes(sender, "--all", "--key", "k", "stop")[0] == 0
    assert texts(members["two-agent@ann.two"]) == ["stop"]


@pytest.mark.slow
def test_colleagues_are_asked_only_on_request(federation):
    ann, laptop, bob, gpu = map(federation.site, ("ann.hub", "ann.laptop", "bob.hub", "bob.gpu"))
    federation.star(ann, laptop)
    federation.star(bob, gpu)
    federation.join_people(ann, bob)
    federation.start()
    members = {f"web@{site.name}": site.agent("web") for site in (ann, laptop, bob, gpu)}
    for member in members.values():
        member.ok("status", "--topics", "gpu")

    for own, other in (("web@ann.hub", "web@ann.laptop"), ("web@ann.laptop", "web@ann.hub")):
        sender = members[own]
        with frozen(bob):
            assert outcomes(sender, "--all", "own") == (0, {other: "delivered"})
        everybody = {address: "delivered" for address in members if address != own}
        for selection in (["--all"], ["--topic", "gpu"]):
            assert outcomes(sender, *selection, "--colleagues", "lab") == (0, everybody)
        assert outcomes(sender, "--all", "--colleagues", "--node", "bob.gpu", "x") == (0, {"web@bob.gpu": "delivered"})
        for node in ("bob.hub", "bob.gpu"):
            _, results = send_many(sender, "--all", "--node", node, "y")
            assert "--colleagues" in results["--all"]["hint"]
    assert texts(members["web@bob.gpu"]) == ["lab", "lab", "x"] * 2


@pytest.mark.quick
def test_a_colleague_gets_a_copy_only_on_request_and_within_its_targets_and_mutes(federation):
    ann, bob = federation.site("ann.desk"), federation.site("bob.gpu")
    ann.trust(bob)
    bob.trust(ann, allow=TALK, targets=("@open", "@deaf"))
    federation.start()
    lead = ann.agent("lead")
    reached, deaf, hidden = bob.agent("open"), bob.agent("deaf"), bob.agent("hidden")
    deaf.ok("mute", lead.address)

    lead.run("send", "--all", "not for colleagues")
    results = {"open@bob.gpu": "delivered", "deaf@bob.gpu": "op_denied"}
    assert outcomes(lead, "--all", "--colleagues", "hello") == (1, results)
    assert [texts(member) for member in (reached, deaf, hidden)] == [["hello"], [], []]


def test_a_link_without_addresses_is_named(federation):
    hub, old = federation.site("ann.hub"), federation.site("ann.old")
    hub.trust(old, role="linked", allow=None)
    old.trust(hub, role="hub", allow=None)
    federation.start()
    lead, _ = hub.agent("lead"), hub.agent("web")
    assert outcomes(lead, "--all", "stop") == (1, {"web@ann.hub": "delivered", "ann.old": "unasked"})
