"""Commands that change rights: a running node has applied them when the command returns, or the command fails."""

import signal
from pathlib import Path

import pytest
from support.world import until

from sotbus.config.pool import card_path


@pytest.fixture
def ann(federation):
    """The node ``ann.hub``, with the session ``worker``. Its only peer is a colleague with the session ``asker``."""
    ann, bob = federation.site("ann.hub"), federation.site("bob.desk")
    federation.link(ann, bob, view=False)
    federation.start()
    ann.worker, ann.asker = ann.agent("worker"), bob.agent("asker")
    assert can_send(ann)
    return ann


def can_send(ann):
    return ann.asker.run("send", "--no-hold", "worker@ann.hub", "text")[0] == 0


def can_list(ann):
    return "worker" in ann.asker.run("recipients")[1]


def succeed(site, *words):
    done = site.command(*words)
    assert done.returncode == 0, done
    return done.stdout


@pytest.mark.promise("peer rights")
def test_narrowing_granting_and_removing_need_no_further_step(ann):
    succeed(ann, "keys", "trust", "bob.desk", "--allow", "reply")
    assert (can_send(ann), can_list(ann)) == (False, False)
    succeed(ann, "keys", "trust", "bob.desk", "--allow", "send,list")
    assert (can_send(ann), can_list(ann)) == (True, True)
    succeed(ann, "keys", "trust", "bob.desk", "--remove")
    assert (can_send(ann), can_list(ann), ann.state()["links"]) == (False, False, [])


def test_unlinking_the_last_peer_cuts_it_off_from_a_node_that_was_started_by_hand(ann):
    succeed(ann, "unlink", "--local", "--yes", "bob.desk")
    assert (can_send(ann), ann.state()["links"]) == (False, [])


def test_without_a_node_the_command_succeeds_and_starts_none(ann):
    ann.process.tell(signal.SIGKILL)  # its socket and its lock file stay
    ann.process.process.wait()
    assert "applied" not in succeed(ann, "keys", "trust", "bob.desk", "--remove")
    assert ann.command("node").returncode != 0


@pytest.mark.slow
@pytest.mark.real_timeouts
def test_a_stopped_node_fails_the_command_and_applies_the_edit_when_it_continues(ann):
    ann.process.tell(signal.SIGSTOP)
    try:
        done = ann.command("keys", "trust", "bob.desk", "--remove")
    finally:
        ann.process.tell(signal.SIGCONT)
    assert done.returncode == 1
    assert "sotbus node restart" in done.stderr
    until(lambda: ann.state()["links"] == [])


@pytest.mark.parametrize(
    "words", [("keys", "trust", "bob.desk", "--allow", "reply"), ("keys", "trust", "bob.desk", "--remove")]
)
def test_a_node_that_refuses_its_files_fails_the_command_with_the_reason(ann, words):
    key = Path(ann.settings, "hub.key")
    key.write_text("damaged\n")
    done = ann.command(*words)
    assert done.returncode == 1
    assert str(key) in done.stderr
    assert can_send(ann)


def test_a_peer_of_the_login_pool_cannot_be_removed_since_the_pool_would_add_it_again(federation):
    hub, guest = federation.site("ann.login1"), federation.site("ann.login2")
    federation.star(hub, guest, role="guest")
    hub.configure()
    for host, source in (("login2", hub), ("login1", guest)):
        card = Path(card_path(str(hub.settings), host))
        card.parent.mkdir(exist_ok=True)
        card.write_text(Path(source.peers_file).read_text())
    done = hub.command("keys", "trust", "ann.login2", "--remove")
    assert done.returncode == 1
    assert "login pool" in done.stderr
    assert "ann.login2" in Path(hub.peers_file).read_text()


@pytest.mark.slow
def test_an_edit_during_the_start_is_applied_although_its_command_found_no_node(federation):
    ann, bob = federation.site("ann.hub"), federation.site("bob.desk")
    federation.link(ann, bob)
    ann.configure()
    ann.more_environ = ann.hang(ann.settings / "hub.key")  # it is read after the peers file
    ann.start()
    ann.until_hung()
    ann.more_environ = {}
    assert "applied" not in succeed(ann, "keys", "trust", "bob.desk", "--remove")
    ann.hangs.unlink()
    ann.process.until_said("READY=1")
    until(lambda: ann.state()["links"] == [])
