"""The handles of folders of whose names nothing remains in a handle."""

import pytest
from support.agent_world import conversation

from sotbus.client.session.project_inboxes import ProjectInboxes
from sotbus.client.session.session import find_project
from sotbus.client.session.spawn import Spawn
from sotbus.folder.registry import handles

FIRST, SECOND = "实验", "论文"


def hash_form(desk, folder):
    return f"x-{handles.short_hash(str((desk.nodes.base / folder).resolve()))}-vm"


def join(agent, *words):
    """Return the handle that a join gives, and its notes."""
    status, out, errors = agent.run(*words)
    assert status == 0, errors
    return out.split("@")[1].split()[0], errors


@pytest.mark.quick
@pytest.mark.parametrize(
    ("folder", "is_hashed"),
    [(FIRST, True), ("....", True), ("- -", True), ("", True), ("x", False), ("实验x", False), ("实验2", False)],
)
def test_only_a_folder_without_any_usable_character_starts_with_the_hash_form(world, folder, is_hashed):
    root = f"/home/ann/{folder}"
    first, _, hashed = handles.tiers(root, "vm")
    assert ProjectInboxes(world.client("a"), root, {}).derive() == (hashed if is_hashed else first)


@pytest.mark.quick
def test_an_agent_does_not_read_the_mail_of_an_earlier_one_in_another_such_folder(desk):
    first = desk.claude(conversation(1), FIRST)
    assert first.whoami()["handle"] == hash_form(desk, FIRST)
    assert desk.send(hash_form(desk, FIRST), "secret") == "delivered"
    first.exit()
    second = desk.claude(conversation(2), SECOND)
    assert (second.whoami()["handle"], second.poll()) == (hash_form(desk, SECOND), [])
    assert desk.claude(conversation(3), SECOND).whoami()["handle"] == f"{hash_form(desk, SECOND)}-2"
    assert desk.claude(conversation(4), FIRST).poll() == ["secret"]


def test_comm_join_derives_as_sot_comm_does_and_a_held_handle_stays(desk):
    old, new = desk.agent("claude", FIRST), desk.agent("claude", SECOND)
    assert join(old, "comm", "join") == join(old, "join") == ("x-vm", "")
    assert join(new, "join") == (hash_form(desk, SECOND), "")  # without a warning that x-vm is taken
    assert "@x-vm is in use in another project" in join(desk.agent("claude", "x"), "join")[1]


def test_a_conversation_resumes_under_its_earlier_handle_but_no_new_one_takes_that(desk):
    old = desk.claude(conversation(1), FIRST)
    join(old, "join", "x-vm")
    assert desk.send("x-vm", "secret") == "delivered"
    old.exit()
    for number, folder in ((2, SECOND), (3, FIRST)):
        new = desk.claude(conversation(number), folder)
        assert (new.whoami()["handle"], new.poll()) == (hash_form(desk, folder), [])
    resumed = desk.claude(conversation(1), FIRST)
    assert (resumed.whoami()["handle"], resumed.poll()) == ("x-vm", ["secret"])


@pytest.mark.parametrize("folder", [FIRST, SECOND])
def test_a_new_agent_does_not_adopt_the_shared_handle_from_a_closed_terminal(desk, folder):
    terminal = desk.agent("shell", folder)
    assert join(terminal, "comm", "join", "--pid", str(terminal.process.pid))[0] == "x-vm"
    assert desk.send("@x-vm", "secret") in ("filed", "delivered")
    terminal.end()
    new = desk.claude(conversation(1), SECOND)
    assert (new.whoami()["handle"], new.poll()) == (hash_form(desk, SECOND), [])


@pytest.mark.quick
def test_spawn_reserves_the_hash_form_also_in_place_of_an_earlier_handle_that_is_taken(world):
    project = find_project(str(world.project(FIRST)))
    *_, hashed = handles.tiers(project.root, "vm")

    def announce(name, **options):
        return Spawn(world.client("boss"), project).announce(name, **options)

    assert announce(None) == hashed
    assert announce("x-vm", is_exact=False) == "x-vm"
    assert announce("x-vm", is_exact=False) == f"{hashed}-2"
