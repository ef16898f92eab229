"""An inbox belongs to its project: another folder of the same name gets neither its mail nor its history."""

import json
import os
import shutil
import time

import pytest
from support import held
from support.agent_world import conversation, kill
from support.federation import Member
from support.world import until

from sotbus.client.session import join, project_inboxes
from sotbus.client.session.session import find_project
from sotbus.client.session.spawn import Spawn
from sotbus.folder.mailbox import prune, reader

A, B = "acme/analysis", "bolt/analysis"
ORDER = "delete data/raw"


def start(desk, number, folder):
    (desk.nodes.base / folder).mkdir(parents=True, exist_ok=True)
    session = desk.claude(conversation(number), folder)
    session.handle = session.whoami()["handle"]
    return session


def close_with_mail(desk, folder=A, *, is_read=False):
    """Run an agent in a folder until it has been sent the order. Return the agent and the order's ID."""
    agent = start(desk, 1, folder)
    order_id = json.loads(desk.sender.run("send", "--json", agent.handle, ORDER)[1])["id"]
    if is_read:
        assert agent.poll() == [ORDER]
    agent.exit()
    return agent, order_id


@pytest.mark.quick
@pytest.mark.parametrize("folders", [(A, B), ("a-very-long-project-name-one", "a-very-long-project-name-two")])
def test_another_project_is_qualified_and_the_mail_waits_for_its_own(desk, folders):
    (desk.nodes.base / folders[0] / ".git").mkdir(parents=True)
    (desk.nodes.base / folders[0] / ".git/HEAD").touch()
    first, _ = close_with_mail(desk, folders[0])
    stranger = start(desk, 2, folders[1])
    assert stranger.handle != first.handle
    assert (stranger.end_turn(), stranger.poll(), stranger.take_wake()) == ("", [], False)
    assert ORDER not in stranger.run("log", "--all")[1]
    successor = start(desk, 3, f"{folders[0]}/src")
    assert (successor.handle, successor.poll()) == (first.handle, [ORDER])


@pytest.mark.parametrize("reason", ["folder", "mail"])
def test_either_the_folder_or_unread_mail_holds_the_name(desk, reason):
    close_with_mail(desk, is_read=reason == "folder")
    if reason == "mail":
        shutil.rmtree(desk.nodes.base / A)
    assert start(desk, 2, B).handle == "analysis-bolt-vm"


@pytest.mark.quick
def test_a_moved_project_is_told_how_to_get_its_mail(desk):
    close_with_mail(desk)
    (desk.nodes.base / "acme").rename(desk.nodes.base / "bolt")
    moved = desk.agent("claude", B)
    assert f"@analysis-vm belongs to the project {desk.nodes.base / A}, so" in moved.run("join")[2]
    assert f"belonged to the project {desk.nodes.base / A}" in moved.run("join", "analysis-vm")[2]
    assert ORDER in moved.run("poll")[1]


def test_a_qualified_project_keeps_its_name_and_mail_when_the_short_name_becomes_free(desk):
    close_with_mail(desk, is_read=True)
    second = start(desk, 2, B)
    desk.send(second.handle, "for B")
    second.exit()
    shutil.rmtree(desk.nodes.base / A)
    third = start(desk, 3, B)
    assert (third.handle, third.poll()) == (second.handle, ["for B"])


@pytest.mark.quick
def test_a_project_that_takes_the_name_later_sees_none_of_the_earlier_mail(nodes, desk):
    first = start(desk, 1, A)
    order_id = json.loads(desk.sender.run("send", "--json", first.handle, ORDER)[1])["id"]
    assert first.poll() == [ORDER]
    desk.sender.run("send", "--broadcast", "an old broadcast")
    first.exit()
    shutil.rmtree(desk.nodes.base / A)

    heir = start(desk, 2, B)
    assert heir.handle == first.handle
    own_id = json.loads(desk.sender.run("send", "--json", heir.handle, "for B")[1])["id"]
    assert heir.poll() == ["for B"]
    for words in (["log"], ["log", "--all"], ["log", heir.handle], ["log", f"@{heir.handle}"]):
        lines = heir.run(*words, "--json")[1].splitlines()
        assert [json.loads(line)["message"]["msg"] for line in lines] == ["for B"]
    heir.run("export", "mail.md")
    assert ORDER not in (heir.home / "mail.md").read_text()
    for command, *text in (["thread"], ["message"], ["ack"], ["reply", "done"]):
        for typed in (order_id, order_id[-8:]):
            status, out, _ = heir.run(command, typed, *text)
            assert (status, ORDER in out) == (1, False), command
        assert heir.run(command, own_id, *text)[0] == 0

    assert ORDER in nodes.command("human", "feed").stdout
    assert ORDER in nodes.command("log", f"@{heir.handle}").stdout
    assert desk.sender.run("message", order_id)[0] == 0


@pytest.mark.parametrize("words", [("join", "analysis-vm"), ("comm", "join")])
def test_an_explicit_name_and_comm_join_take_the_inbox_with_its_mail(desk, words):
    close_with_mail(desk)
    (desk.nodes.base / B).mkdir(parents=True)
    taker = desk.agent("shell", B)
    assert "@analysis-vm " in taker.run(*words)[1]
    assert ORDER in taker.run("poll")[1]
    desk.send("analysis-vm", "for B")
    taker.run("leave")
    former = start(desk, 2, A)
    assert (former.handle, former.poll()) == ("analysis-acme-vm", [])


def test_a_resumed_conversation_does_not_take_back_a_name_that_another_project_has(desk):
    close_with_mail(desk, is_read=True)
    shutil.rmtree(desk.nodes.base / A)
    heir = start(desk, 2, B)
    desk.send(heir.handle, "for B")
    heir.exit()
    resumed = start(desk, 1, A)
    assert (resumed.handle, resumed.poll()) == ("analysis-acme-vm", [])


def test_a_conversation_that_is_resumed_elsewhere_only_borrows_its_projects_name(desk):
    close_with_mail(desk)
    resumed = start(desk, 1, "elsewhere")
    assert (resumed.handle, resumed.poll()) == ("analysis-vm", [ORDER])
    resumed.exit()
    assert start(desk, 2, A).handle == "analysis-vm"


@pytest.mark.parametrize("known_by", ["link", "resume"])
def test_a_moved_project_is_known_by_a_link_or_a_resumed_conversation(desk, known_by):
    close_with_mail(desk)
    (desk.nodes.base / "acme").rename(desk.nodes.base / "archive")
    if known_by == "link":
        (desk.nodes.base / "acme").symlink_to("archive")
    else:
        start(desk, 1, "archive/analysis").exit()
    moved = start(desk, 2, "archive/analysis")
    assert (moved.handle, moved.poll()) == ("analysis-vm", [ORDER])


def test_the_name_stays_held_after_a_killed_agent_is_pruned(nodes, desk):
    first = start(desk, 1, A)
    desk.send(first.handle, ORDER)
    kill(first.agent)
    assert nodes.command("leave", "--name", first.handle).returncode == 0
    shutil.rmtree(nodes.home / "state/sessions/vm/by-id")
    assert start(desk, 2, B).handle == "analysis-bolt-vm"


def test_an_inbox_without_an_owners_file_belongs_to_the_project_in_its_last_record(nodes, desk):
    close_with_mail(desk)
    shutil.rmtree(nodes.home / "state/owners")
    assert start(desk, 2, B).handle == "analysis-bolt-vm"
    assert start(desk, 3, A).poll() == [ORDER]


def test_the_result_of_a_terminals_job_does_not_go_to_a_project_that_takes_its_name(nodes, desk):
    (nodes.base / A).mkdir(parents=True)
    terminal = desk.agent("shell", A)
    terminal.run("join")
    gate = nodes.base / "gate"
    os.mkfifo(gate)
    assert terminal.run("run", "--", "cat", str(gate))[0] == 0
    started = time.time()
    until(lambda: time.time() > started + 2)  # a notice gives its job's age in whole seconds
    terminal.run("leave")
    shutil.rmtree(nodes.base / A)
    heir = start(desk, 2, B)
    assert heir.handle == "analysis-vm"
    gate.write_text(ORDER)
    until(lambda: "passed to another project" in nodes.command("jobs", "--json").stdout)
    assert heir.poll() == []


@pytest.mark.slow
def test_held_mail_is_returned_if_its_name_has_passed_to_another_project(federation):
    desk, laptop = held.linked(federation)
    for folder in (A, B):
        (laptop.base / folder).mkdir(parents=True)
    sender, first, heir = desk.agent("me"), Member(laptop, "claude", A), Member(laptop, "claude", B)
    laptop.agents += [first, heir]
    first.ok("join")
    held.stop(laptop, seen_by=desk)
    assert sender.send("analysis-vm@laptop", ORDER)["outcome"] == "held"
    sent_at = time.time()
    until(lambda: time.time() > sent_at + 1)  # held mail gives its age in whole seconds
    first.ok("leave")
    shutil.rmtree(laptop.base / A)
    assert "@analysis-vm " in heir.ok("join")
    held.start(laptop)
    assert "passed to another project" in held.next_notice(sender)["msg"]
    assert heir.mail() == []


def client_in(world, folder, session):
    client = world.client(session)
    client.project = find_project(str(world.project(folder)))
    return client


def visit(world, folder, session, **options):
    """Join in a folder and leave again. Return the handle."""
    client = client_in(world, folder, session)
    handle = join.join(client, **options).handle
    join.leave(client)
    return handle


@pytest.mark.quick
def test_spawn_keeps_to_the_inboxes_of_its_project(world):
    def announce(folder, name, **options):
        spawn = Spawn(world.client("boss"), find_project(str(world.project(folder))))
        handle = spawn.announce(name, **options)
        spawn.undo()
        return handle

    assert visit(world, A, "one") == "analysis-vm"
    assert announce(B, None) == "analysis-bolt-vm"
    assert announce(B, "analysis-vm", resumed=conversation(1), is_exact=False) == "analysis-bolt-vm"
    assert announce(B, "analysis-vm") == "analysis-vm"
    assert announce(A, None) == "analysis-vm"


def test_a_numbered_inbox_belongs_to_its_project_too(world):
    assert visit(world, B, "one", name="analysis-vm-2") == "analysis-vm-2"
    assert join.join(client_in(world, A, "two")).handle == "analysis-vm"
    assert visit(world, A, "three") == "analysis-vm-3"


@pytest.mark.quick
def test_containers_that_mount_different_projects_at_one_path_get_different_names(world, monkeypatch):
    monkeypatch.setattr(project_inboxes, "is_contained", lambda _: True)
    mount_point = world.project("workspaces") / "analysis"

    def visit_mounted(number):
        world.project(f"host/{number}").rename(mount_point)
        handle = visit(world, "workspaces/analysis", f"session-{number}")
        mount_point.rename(world.base / f"projects/host/{number}")
        return handle

    names = [visit_mounted(number) for number in range(4)]
    assert len(set(names)) == 4
    assert [visit_mounted(number) for number in range(4)] == names


@pytest.mark.parametrize("place", ["container", "host"])
def test_a_folder_that_is_out_of_sight_holds_its_name(world, monkeypatch, place):
    client = client_in(world, A, "one")
    client.box = world.box("gpu" if place == "host" else "vm")
    with monkeypatch.context() as patch:
        patch.setattr(project_inboxes, "is_contained", lambda _: place == "container")
        join.join(client, name="analysis-vm")
    join.leave(client)
    world.project(A).rmdir()
    assert visit(world, B, "two") == "analysis-bolt-vm"


def test_earlier_mail_stays_hidden_and_later_mail_shown_after_a_prune(world):
    def append(text, day):
        line = {"from": "x", "to": "analysis-vm", "repo": "x", "msg": text, "ts": f"2020-01-{day}T00:00:00Z"}
        with world.inbox("analysis-vm").open("a") as inbox:
            inbox.write(json.dumps(line) + "\n")

    visit(world, A, "one")
    append("old", "01")
    append(ORDER, "02")
    visit(world, A, "one", fresh=True)
    world.project(A).rmdir()
    heir = client_in(world, B, "two")
    assert join.join(heir).handle == "analysis-vm"
    append("for B", "03")
    assert prune.prune(heir, "analysis-vm").pruned == 1
    with reader.open_own_history(heir, "analysis-vm", world.notes.append) as history:
        assert [json.loads(line)["msg"] for _, line in history.backwards()] == ["for B"]
