"""The pool's file, its test for batch jobs, and the copying of cards."""

import json
from dataclasses import replace

import pytest
from sotbus_slurm.scheduler import SlurmScheduler

from sotbus.admin.link.facts import write_peers
from sotbus.cli import commands
from sotbus.config import documents, peers, peers_edit
from sotbus.config.host_lists import to_shell_patterns
from sotbus.config.key_file import KeyPair
from sotbus.config.loader import pool_path
from sotbus.config.pool import VERSION, LoginPool, card_path, matches, read_pool
from sotbus.config.pool_cards import trust_members
from sotbus.errors import ConfigError, UsageError
from sotbus.machine import confinement
from sotbus.plugin.defaults import shared_files

FIELDS = {
    "hosts": "login*",
    "first": "login1",
    "stamp": "1",
    "node": {},
    "agents": [],
    "systemd": True,
    "permissions": True,
    "job_variables": [],
    "job_cgroups": list(SlurmScheduler.job_cgroups),
}


@pytest.mark.parametrize(
    ("host", "expected"), [("ln1", True), ("LN4", True), ("head", True), ("ln5", False), ("ln12", False)]
)
def test_a_pattern_matches_whole_names(host, expected):
    assert matches("ln[1-4],Head", host) is expected


# The output of 'scontrol show hostnames' in Slurm 22.05.
HOST_LISTS = {
    "login[1-12]": "login1 login2 login3 login4 login5 login6 login7 login8 login9 login10 login11 login12",
    "login[01-04]": "login01 login02 login03 login04",
    "login[1,3]": "login1 login3",
    "a[8-011]": "a8 a9 a10 a11",
    "a[08-11]": "a08 a09 a10 a11",
    "a[001-3]": "a001 a002 a003",
    "a[1-2]b[3,05]": "a1b3 a1b05 a2b3 a2b05",
    "a[1-2,04],b": "a1 a2 a04 b",
}


@pytest.mark.parametrize(("text", "hosts"), HOST_LISTS.items())
def test_a_host_list_becomes_shell_patterns_for_the_same_hosts(text, hosts):
    patterns = commands.parse(["setup", "--pool", text]).pool
    numbers = {str(number).zfill(width) for number in range(130) for width in (1, 2, 3)}
    names = {start + number for start in ("login", "a", "a1b", "a2b", "a3b") for number in numbers} | {"a", "b"}
    assert {name for name in names if matches(patterns, name)} == set(hosts.split())
    assert to_shell_patterns(patterns) == patterns


@pytest.mark.parametrize("text", ["login[12]", "ln[1-4],head", "login*", "n[0-35-9]", "n[13-5]?", "n[!1-3]", "n[a-c]"])
def test_a_shell_pattern_keeps_its_meaning(text):
    assert to_shell_patterns(text) == text


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("login[", "unmatched bracket"),
        ("login]", "unmatched bracket"),
        ("login[4-1]", "rising range"),
        ("login[04-01]", "rising range"),
        ("login[1,,2]", "not a number"),
        ("login[a,b]", "not a number"),
        ("n[1-999999999]", "too many"),
        ("r[1-999]n[1-999]", "too many"),
        ("a b", "not a pattern"),
        ("a,", "not a pattern"),
    ],
)
def test_an_invalid_pattern_is_explained(text, problem):
    with pytest.raises(UsageError, match=problem):
        commands.parse(["setup", "--pool", text])


@pytest.mark.parametrize(
    ("groups", "is_job"),
    [
        ("0::/system.slice/slurmstepd.scope/job_7/step_extern/user/task_special\n", True),
        ("0::/system.slice/login1_slurmstepd.scope/job_7/step_0/user/task_0\n", True),
        ("5:freezer:/slurm/uid_1000/job_7/step_extern\n0::/\n", True),
        ("0::/user.slice/user-1000.slice/session-4.scope\n", False),
        ("0::/user.slice/user-1000.slice/user@1000.service/app.slice/slurm-gui.scope\n", False),
    ],
)
def test_a_login_that_was_adopted_into_a_job_counts_as_part_of_it(monkeypatch, groups, is_job):
    monkeypatch.setattr(confinement, "control_groups", lambda: groups)
    assert bool(LoginPool.parse(FIELDS).job_sign({})) is is_job


@pytest.mark.parametrize(
    "content", [[], FIELDS | {"version": VERSION + 1}, FIELDS | {"version": VERSION, "hosts": ["login1"]}]
)
def test_an_invalid_or_newer_file_is_refused_with_a_remedy(tmp_path, content):
    documents.write(pool_path(str(tmp_path)), json.dumps(content))
    with pytest.raises(ConfigError, match=r"pool\.json cannot be used") as raised:
        read_pool(shared_files, str(tmp_path))
    assert "--pool" in raised.value.hint


def publish(folder, host, role, address=None):
    card = peers.Peer("ann", host, KeyPair.new().public, role, address, allow=("send",), view=False)
    documents.write(card_path(folder, host), write_peers([card]))
    return card


def test_a_bad_card_does_not_keep_the_other_hosts_out(tmp_path):
    folder = str(tmp_path)
    publish(folder, "a", "hub", "tcp://a:7710")
    documents.write(card_path(folder, "b"), "not TOML")
    good = publish(folder, "c", "guest")
    with pytest.raises(ConfigError, match=r"b\.toml"):
        trust_members(shared_files, folder, "a")
    assert peers.read(peers.peers_file(folder, "a")) == (good.with_rights("oversee"),)


@pytest.mark.parametrize("role", ["guest", "linked"])
@pytest.mark.parametrize("allow", [("send",), ("reply",), None])
def test_an_existing_entry_gains_no_right(tmp_path, allow, role):
    folder = str(tmp_path)
    path = peers.peers_file(folder, "a")
    publish(folder, "a", "hub", "tcp://a:7710")
    card = publish(folder, "b", "guest")
    peers_edit.put(shared_files, path, replace(card, allow=allow, role=role))
    trust_members(shared_files, folder, "a")
    assert peers.read(path) == (replace(card, allow=allow),)


def test_a_new_key_and_port_keep_the_users_changes_to_an_entry(tmp_path):
    folder = str(tmp_path)
    path, old = peers.peers_file(folder, "b"), publish(folder, "a", "hub", "tcp://a:7710")
    for host in "bc":
        publish(folder, host, "guest")
    peers_edit.put(shared_files, path, replace(old, nickname="first", view=True))
    new = publish(folder, "a", "hub", "tcp://a:7711")
    trust_members(shared_files, folder, "b")
    assert peers.read(path) == (replace(new, nickname="first"),)


@pytest.mark.parametrize("config", [".config", "etc"])
def test_a_host_with_the_home_at_another_path_reads_its_own_paths(tmp_path, config):
    def node(home):
        environ = {"HOME": home, "PATH": f"{home}/bin:/export/anna/bin:/bin", "SOT_COMM_HOME": f"{home}/.sot-comm"}
        environ |= {"XDG_CONFIG_HOME": f"{home}/etc"} if config == "etc" else {}
        return {"command": [f"{home}/venv/bin/sotbus"], "environ": environ, "place": {}}

    folder = f"{tmp_path}/{config}/sotbus"
    documents.write(pool_path(folder), json.dumps({"version": VERSION, **FIELDS, "node": node("/export/ann")}))
    assert read_pool(shared_files, folder).node == node(str(tmp_path))
