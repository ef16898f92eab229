"""``sotbus link --inbox``, and the destinations that ``link`` records, through a real sshd."""

import json

import pytest
from netns.boxes import wait_until
from support.config_files import load_config

pytestmark = pytest.mark.lab


def inboxes(*shells):
    return [load_config(shell.config).human_inbox for shell in shells]


def destinations(shell):
    memo = json.loads((shell.folder / f"{shell.box.name}.links.json").read_text())
    return {node: way[0] for node, way in memo["ssh"].items()}


def expect_mail(reader, text):
    wait_until(lambda: text in reader.run("sotbus human; sotbus human log", None), text, 90)


def follow_pool(shell, inbox):
    """Make a host enrol with the pool's settings. ``top`` does that as an agent's hooks do."""

    def has_followed():
        return f"{inbox}, on another node" in shell.run("sotbus top --once; sotbus human", None)

    wait_until(has_followed, f"the inbox {inbox}", 90)


def send_to_person(sender, reader):
    sender.run(f"sotbus send human 'news of {sender.box.name}'")
    expect_mail(reader, f"news of {sender.box.name}")


def test_the_inbox_is_on_this_box_until_the_link_is_removed(network):
    laptop, gpu = network.shell("laptop"), network.shell("gpu")
    gpu.run("sotbus setup --yes && sotbus send human early")
    before = gpu.files()
    assert "sotbus on gpu poll" in laptop.run("sotbus link gpu --inbox --yes", 1)
    assert (gpu.files(), laptop.files()) == (before, {})
    expect_mail(gpu, "early")

    assert "human@ann.laptop" in laptop.run("sotbus link gpu --inbox --yes")
    gpu.run("sotbus setup --yes")
    laptop.run("sotbus link gpu --yes")
    send_to_person(gpu, laptop)

    laptop.run("sotbus unlink gpu --yes")
    assert inboxes(laptop, gpu) == ["human", "human"]
    assert "early" in gpu.run("sotbus human log")


@pytest.mark.slow
def test_the_inbox_changes_sides_and_a_failure_is_undone(network):
    laptop, gpu = network.shell("laptop"), network.shell("gpu")
    laptop.run("""sotbus init && echo 'human.inbox = "other"' >~/other.toml""")  # leaves the name free for a session
    laptop.run("SOTBUS_CONFIG=~/other.toml sotbus join --name human && sotbus setup --yes")
    gpu.run("sotbus link laptop --inbox --yes")
    assert inboxes(laptop, gpu) == ["human@ann.gpu", "human"]

    before = laptop.files(), gpu.files()
    laptop.start("{ until [ -e ~/go ]; do sleep 0.1; done; echo y; } | script -qefc 'sotbus link gpu --inbox' ~/screen")
    screen = laptop.home / "screen"
    wait_until(lambda: screen.exists() and "[y/N]" in screen.read_text(), "the question", 60)
    gpu.run("sotbus send human 'during the question'")
    (laptop.home / "go").touch()
    assert "sotbus on gpu poll" in laptop.finish(1)
    assert (laptop.files(), gpu.files()) == before
    expect_mail(gpu, "during the question")

    laptop.run("sotbus link gpu --inbox --yes")
    assert inboxes(laptop, gpu) == ["person", "person@ann.laptop"]
    send_to_person(gpu, laptop)


@pytest.mark.slow
def test_another_spoke_is_recorded_and_uses_the_inbox_until_the_hub_is_unlinked(network):
    laptop, gpu, desk = (network.shell(name) for name in ("laptop", "gpu", "desk"))
    network.shell("lab", "bob")
    desk.run("sotbus link gpu --inbox --yes")
    laptop.run("sotbus link desk --yes")
    desk.run("sotbus link laptop --yes")
    assert (destinations(laptop)["ann.desk"], destinations(desk)["ann.laptop"]) == ("desk", "laptop")

    laptop.run("sotbus link desk --inbox --yes")
    for shell in (desk, gpu):  # the hub used the inbox on desk
        send_to_person(shell, laptop)

    laptop.run("sotbus link bob@lab --peer --yes")
    assert "your own boxes" in laptop.run("sotbus link bob@lab --inbox --yes", 1)
    laptop.run("sotbus unlink lab --yes")
    assert set(destinations(laptop)) == {"ann.gpu", "ann.desk"}

    laptop.run("sotbus unlink gpu --yes")
    assert (destinations(laptop), inboxes(gpu, desk)) == ({}, ["human", "human"])
    send_to_person(desk, desk)


@pytest.mark.slow
def test_link_names_the_boxes_that_keep_an_inbox(network):
    laptop, _, desk = (network.shell(name) for name in ("laptop", "gpu", "desk"))
    desk.run("sotbus link gpu --yes")
    assert "run 'sotbus link gpu --inbox'" in laptop.run("sotbus link desk --inbox --yes")
    assert "run 'sotbus link desk --inbox'" not in laptop.run("sotbus link gpu --inbox --yes")


@pytest.mark.slow
def test_the_advice_for_a_box_that_only_the_hub_reaches_works(network):
    laptop, gpu, desk = (network.shell(name) for name in ("laptop", "gpu", "desk"))
    desk.box.filter(f"ip saddr {laptop.box.address} reject")
    gpu.run(f"printf 'Host office\\n HostName {desk.box.address}\\nHost desk\\n Port 1\\n' >>~/.ssh/config")
    desk.run("sotbus link gpu --yes")
    gpu.run("sotbus link office --yes")
    assert "run 'sotbus link desk --inbox'" in laptop.run("sotbus link gpu --inbox --yes")
    laptop.run("sotbus link desk --inbox --yes")
    send_to_person(desk, laptop)
    assert set(destinations(laptop)) == {"ann.gpu"}

    laptop.run("sotbus unlink gpu --yes")
    assert inboxes(gpu, desk) == ["human", "human"]


@pytest.mark.slow
def test_a_linked_box_may_be_named_by_its_nickname(network):
    laptop, gpu = network.shell("laptop"), network.shell("gpu")
    laptop.run("sotbus link gpu --nickname big --yes && sotbus link big --inbox --yes")
    assert inboxes(gpu) == ["human@ann.laptop"]
    assert destinations(laptop) == {"ann.gpu": "gpu"}


@pytest.mark.slow
def test_a_job_on_a_box_that_only_ssh_reaches_reports_where_it_was_typed(network):
    laptop, _ = network.shell("laptop"), network.shell("gpu")
    laptop.run("sotbus link gpu --via ssh --roaming --yes")
    typed = "sotbus on gpu run -- expr 6000 + 543 >/dev/null; sotbus poll --wait 30; true"
    assert "6543" in laptop.run(f"unset SOT_COMM_SELF_FILE; script -qc '{typed}' /dev/null </dev/null")


@pytest.mark.slow
def test_a_hub_passes_on_mail_for_its_former_inbox(network):
    laptop, gpu, desk = (network.shell(name) for name in ("laptop", "gpu", "desk"))
    desk.run("sotbus link gpu --yes && sotbus join --name asker")
    gpu.run("sotbus link desk --inbox --yes")
    laptop.run("sotbus link gpu --inbox --roaming --yes")
    desk.run("sotbus run --to human -- sh -c 'until [ -e ~/go ]; do sleep 0.1; done; echo loss 0.1'")
    desk.start("sotbus ask --wait 60s human question")
    expect_mail(laptop, "question")
    laptop.run("sotbus human reply 1 agreed")
    assert "agreed" in desk.finish()

    gpu.run("sotbus human send asker@desk 'which port?'")
    question = json.loads(desk.run("sotbus poll --json").splitlines()[-1])
    desk.run(f"sotbus reply {question['sotbus']['id']} 8080")
    expect_mail(laptop, "  8080")

    laptop.run("sotbus node stop")
    assert desk.run("sotbus send human overnight").startswith("held")
    desk.run("touch ~/go")
    wait_until(lambda: "running" not in desk.run("sotbus jobs"), "the job's end", 60)
    laptop.run("sotbus node restart")
    expect_mail(laptop, "overnight")
    expect_mail(laptop, "loss 0.1")


@pytest.mark.slow
def test_all_hosts_of_a_pool_use_the_inbox(network):
    first, present, future, by_hand = (network.shell(name, nfs_home=True) for name in ("gpu", "node1", "desk", "lab"))
    laptop = network.shell("laptop")
    for shell in (first, by_hand):
        shell.run("sotbus setup --yes")
    for shell in (first, by_hand, present):
        shell.run("sotbus setup --yes --pool gpu,node1,desk,lab")

    laptop.run("sotbus link node1 --via ssh --inbox --yes")
    follow_pool(future, "human@ann.laptop")
    for shell in (first, present, future, by_hand):
        send_to_person(shell, laptop)
    follow_pool(present, "human@ann.laptop")
    laptop.run("sotbus link node1 --inbox --yes")

    laptop.run("sotbus unlink gpu --yes")
    assert inboxes(first, by_hand) == ["human", "human"]
    follow_pool(future, "human@ann.gpu")
    send_to_person(future, first)
