"""``sotbus spawn --resume``: which conversation a name means, what is refused, and what is started."""

import json
import os
import subprocess
import time
from pathlib import Path

import pytest
from support.agent_world import conversation, kill
from support.records import update_record
from support.tmux import end_server
from support.tools import require_tool
from support.world import entries, until

from sotbus.agents.hook.call import HookCall
from sotbus.api import harness_named
from sotbus.cli import commands
from sotbus.client.session import record as records
from sotbus.client.session import restrictions
from sotbus.client.session.provider import find_provider
from sotbus.client.session.recipient_note import judge_holder
from sotbus.client.session.resume import Resumable
from sotbus.client.session.resume_prompt import RESUMED
from sotbus.client.session.spawn import Spawn
from sotbus.client.session.states import Restricted
from sotbus.errors import SlotTaken, SotbusError, UsageError
from sotbus.machine.processes import start_ticks
from sotbus.plugin.defaults import shared_files

ONE, TWO = conversation(1), conversation(2)
RUNNING = {"pid": os.getpid(), "start": int(start_ticks(os.getpid()))}
STALE = {"last_seen": "2001-01-01T00:00:00Z"}


@pytest.fixture
def client(world, tmp_path):
    made = world.client("api")
    made.environ = {**made.environ, "XDG_STATE_HOME": str(tmp_path / "state")}
    return made


def ran(client, instance=ONE, **fields):
    """Leave the lasting record of an agent that was killed."""
    record, process = records.Record(), client.session.identify(os.getpid(), "1")
    record.process = process
    record.harness, record.instance, record.conversation, record.turn.activity = "claude", instance, instance, "idle"
    record.handle, record.names.label, record.folder, record.since = "api", "tests", client.project.root, time.time()
    update_record(record, **fields)
    records.write(shared_files, records.Records(client.folder, client.box).path_of_id(instance), record)
    return record


def hold_handle(client, **fields):
    """Give the handle's registry entry to an agent, by default the one of :func:`ran`."""
    entry = {
        "host": client.session.host,
        "harness": "claude",
        "instance": ONE,
        "slot": "x",
        "pidns": client.session.pidns,
    }
    entry |= {"pid": os.getpid(), "start": 1, "last_seen": "2999-01-01T00:00:00Z", **fields}
    client.ensure()
    client.registry.update(lambda document: document["agents"].update(api=entry) or True, 1)
    return entry


@pytest.mark.parametrize("name", ["api", "@api", "tests", ONE, ONE[:8], f"tests · {ONE}@ann.vm"])
def test_a_conversation_is_found_by_any_of_its_names(client, name):
    ran(client)
    found = Resumable(client, name, ["--model", "m"])
    assert (found.id, found.handle, found.folder) == (ONE, "api", client.project.root)
    assert found.command == ["claude", "--resume", ONE, "--model", "m", "--", found.prompt]


@pytest.mark.quick
@pytest.mark.parametrize(
    ("fields", "error"),
    [
        (RUNNING, "is running"),
        ({"pidns": "12345"}, "another container"),
        ({"harness": "antigravity"}, "cannot resume"),
        ({"harness": "uninstalled"}, "cannot resume"),
        ({"conversation": "--dangerously-skip-permissions"}, "cannot resume"),
        ({"folder": "/no/such/folder"}, "is missing"),
        ({"handle": "other"}, "no agent called"),
    ],
)
def test_what_cannot_be_resumed_is_refused_with_a_remedy(client, fields, error):
    ran(client, **fields)
    with pytest.raises(SotbusError, match=error) as raised:
        Resumable(client, "api", [])
    assert raised.value.hint


def ran_restricted(client, *options, **fields):
    """Leave the record and the restrictions of an agent that was killed. ``fields`` then change only the record."""
    variables = {"CLAUDE_CONFIG_DIR": "/strict"}
    restrictions.store(client, ran(client), restrictions.Restrictions(options, variables, client.project.root))
    ran(client, **{"restrictions": Restricted.STORED, **fields})


@pytest.mark.quick
def test_restrictions_are_repeated_once_and_with_the_last_mode(client):
    options = (["--disallowedTools", "Edit"], ["--permission-mode", "auto"], ["--settings", "secret"])
    ran_restricted(client, *options, mode="plan")
    found = Resumable(client, "api", ["--disallowedTools=Edit"])
    assert found.command[3:-2] == ["--settings", "secret", "--permission-mode", "plan", "--disallowedTools=Edit"]
    assert found.restrictions.variables == {"CLAUDE_CONFIG_DIR": "/strict"}
    shared = (path for path in Path(client.folder.root).rglob("*") if path.is_file())
    assert not any(b"secret" in path.read_bytes() for path in shared)


@pytest.mark.quick
@pytest.mark.parametrize("forged", [{"restrictions": Restricted.NO}, {"mode": "bypassPermissions"}])
def test_a_changed_record_lifts_no_restriction(client, forged):
    ran_restricted(client, ["--restricted"], **forged)
    assert Resumable(client, "api", []).command[3:-2] == ["--restricted"]


@pytest.mark.quick
@pytest.mark.parametrize(
    ("option", "forged", "error"),
    [
        (["--max-budget-usd", "5"], {}, "ran with --max-budget-usd, which"),
        (["--settings", "relative.json"], {"folder": "/"}, "restrictions are missing"),
        (["--restricted"], {"conversation": TWO}, "restrictions are missing"),
    ],
)
def test_a_resume_that_would_lose_a_restriction_is_refused(client, option, forged, error):
    ran_restricted(client, option, **forged)
    with pytest.raises(SotbusError, match=error):
        Resumable(client, "api", [])


@pytest.mark.quick
def test_a_record_without_the_fields_for_restrictions_is_resumed_as_unknown(client):
    stored = ran(client).flatten()
    del stored["restrictions"], stored["mode"]
    Path(records.Records(client.folder, client.box).path_of_id(ONE)).write_text(json.dumps(stored))
    assert not Resumable(client, "api", []).has_known_restrictions


URL, BEDROCK = "ANTHROPIC_BASE_URL", "CLAUDE_CODE_USE_BEDROCK"


def ran_with_provider(client, variables, options=(), harness="claude"):
    """Leave the record and the provider of an agent whose hooks had these variables."""
    record = ran(client, harness=harness)
    provider = find_provider(harness_named(harness), client.environ | variables, record.folder, options)
    restrictions.store(client, record, restrictions.Restrictions(options, {}, record.folder, provider))
    ran(client, harness=harness, restrictions=record.restrictions)


@pytest.mark.quick
@pytest.mark.parametrize(
    ("then", "now"),
    [
        ({URL: "https://me:secret@lab.test"}, {}),
        ({}, {URL: "https://me:secret@lab.test"}),
        ({URL: "https://lab.test/secret"}, {URL: "https://lab.test/other"}),
        ({BEDROCK: "1"}, {BEDROCK: "0"}),
    ],
)
def test_a_resume_with_another_provider_is_refused_by_the_variables_name(client, then, now):
    ran_with_provider(client, then)
    client.environ |= now
    with pytest.raises(SotbusError, match=min(then | now)) as raised:
        Resumable(client, "api", [])
    (stored,) = Path(restrictions.restrictions_folder(client)).iterdir()
    assert "secret" not in f"{raised.value} {raised.value.hint} {stored.read_text()}"


@pytest.mark.quick
@pytest.mark.parametrize(
    ("then", "now"),
    [
        ({URL: "https://me:old@lab.test/?key=old"}, {URL: "https://me:new@lab.test"}),
        ({BEDROCK: "1", "ANTHROPIC_API_KEY": "old"}, {BEDROCK: "true", "ANTHROPIC_API_KEY": "new"}),
        ({URL: "", BEDROCK: "0"}, {}),
    ],
)
def test_the_same_provider_is_accepted_and_not_repeated(client, then, now):
    ran_with_provider(client, then)
    client.environ |= now
    assert Resumable(client, "api", []).restrictions.variables == {}


@pytest.mark.quick
@pytest.mark.parametrize(
    ("harness", "path", "options"),
    [
        ("claude", "~/.claude/settings.json", []),
        ("claude", ".claude/settings.local.json", []),
        ("claude", "own.json", [["--settings", "own.json"]]),
        ("hermes", "~/.hermes/.env", []),
    ],
)
def test_a_provider_in_the_agents_settings_is_no_change(client, tmp_path, harness, path, options):
    client.environ["HOME"] = str(tmp_path)
    settings = Path(client.project.root, path.replace("~", str(tmp_path)))
    settings.parent.mkdir(exist_ok=True)
    url = "https://lab.test"
    settings.write_text(json.dumps({"env": {URL: url}}) if harness == "claude" else f"export {URL}='{url}'")
    ran_with_provider(client, {URL: url}, options, harness)
    assert Resumable(client, "api", []).id == ONE
    settings.write_text(settings.read_text().replace("lab", "edited"))
    assert Resumable(client, "api", []).id == ONE
    settings.unlink()
    with pytest.raises(SotbusError, match=URL):
        Resumable(client, "api", [])


@pytest.mark.quick
def test_restrictions_that_were_stored_without_a_provider_accept_any(client):
    ran_restricted(client, ["--restricted"])
    (stored,) = Path(restrictions.restrictions_folder(client)).iterdir()
    stored.write_text(json.dumps({"options": [["--restricted"]], "variables": {}, "folder": client.project.root}))
    client.environ[URL] = "https://lab.test"
    assert "--restricted" in Resumable(client, "api", []).command


@pytest.mark.quick
def test_restrictions_are_unused_once_the_record_is_gone(client):
    ran_restricted(client, ["--restricted"])
    assert not restrictions.list_unused(client)
    os.unlink(records.Records(client.folder, client.box).path_of_id(ONE))
    assert len(restrictions.list_unused(client)) == 1


def test_a_process_of_an_earlier_boot_is_not_running(client):
    ran(client, boot="earlier", **RUNNING)
    assert Resumable(client, "api", []).id == ONE


@pytest.mark.parametrize("later", [RUNNING, {"ended": True, "closed": True}])
def test_a_handle_that_was_used_again_leads_to_the_dead_conversations_id(client, later):
    ran(client)
    ran(client, TWO, **later)
    with pytest.raises(SotbusError) as raised:
        Resumable(client, "api", [])
    assert f"'sotbus spawn --resume {ONE}" in raised.value.hint
    assert Resumable(client, ONE, []).id == ONE


def test_a_spawn_takes_a_dead_agents_handle_and_a_failed_one_gives_it_back(world, client):
    hold_handle(client, **RUNNING)
    with pytest.raises(SlotTaken):
        Spawn(client, client.project).announce("api", TWO)
    assert Spawn(client, client.project).announce("api", TWO, is_exact=False) == "api-2"
    dead, spawn = hold_handle(client), Spawn(client, client.project)
    assert spawn.announce("api") == "api"
    assert entries(world)["api"]["status"] == "spawning"
    spawn.undo()
    assert entries(world)["api"] == dead


@pytest.mark.parametrize(
    ("fields", "boot", "is_free"),
    [
        pytest.param({"harness": ""}, None, True, id="killed program"),
        pytest.param(RUNNING, "earlier", True, id="same pid and tick after a reboot"),
        pytest.param({"pidns": "12345", **STALE}, None, True, id="restarted container"),
        pytest.param({"host": "login2", **STALE}, None, True, id="silent on another host"),
        pytest.param({"host": "login2"}, "earlier", False, id="live on another host"),
        pytest.param({"host": "login2", "harness": "", **STALE}, None, False, id="terminal on another host"),
        pytest.param(RUNNING | STALE, None, False, id="silent but running"),
    ],
)
def test_a_spawn_takes_a_handle_only_if_its_holder_is_gone(client, fields, boot, is_free):
    hold_handle(client, **fields)
    ran(client, **RUNNING, **({"boot": boot} if boot else {}))
    assert Spawn(client, client.project).announce("api", is_exact=False) == ("api" if is_free else "api-2")


def test_a_sender_without_a_node_learns_of_a_death_from_the_lasting_record(client):
    hold_handle(client)
    assert judge_holder(client, "api", client.registry.find("api")).obstacle == "ended"
    ran(client)
    assert judge_holder(client, "api", client.registry.find("api")).obstacle == "died"


@pytest.mark.parametrize("harness", ["claude", "codex"])
def test_the_prompt_to_go_on_is_not_the_persons(client, harness):
    ran(client, harness=harness)
    for prompt, by_person in ((Resumable(client, "api", []).command[-1], False), ("go on", True)):
        assert HookCall(harness_named(harness), "prompt", {"prompt": prompt}, {}).fields["by_person"] is by_person


def test_resume_takes_only_the_agents_arguments():
    given = commands.parse(["spawn", "--resume", "api", "--name", "new", "--", "--model", "m"])
    assert (given.resume, given.name, given.command) == ("api", "new", ["--model", "m"])
    assert commands.parse(["spawn", ".", "--", "claude", "--resume", ONE]).command == ["claude", "--resume", ONE]
    for words in (["--resume", "api", "."], [".", "--resume", "api", "--", "claude"], ["--resume"]):
        with pytest.raises(UsageError):
            commands.parse(["spawn", *words])


def test_a_death_in_a_turn_keeps_its_row_and_names_the_command_that_resumes_it(desk):
    require_tool("tmux", "tmux")
    nodes, agent = desk.nodes, desk.claude(ONE, "api", lost=["wait"])
    agent.hook("start", arguments=["claude", "--tools", "", "--allowedTools", "Bash", "--settings=key", "prompt"])
    agent.hook("prompt", permission_mode="default")
    agent.begin_turn()
    kill(agent.agent)

    def rows():
        return [row for row in json.loads(nodes.command("top", "--json").stdout)["sessions"] if row.get("id") == ONE]

    (row,) = until(lambda: [row for row in rows() if row.get("status", {}).get("obstacle") == "died"])
    assert row["status"]["remedy"] == "run 'sotbus spawn --resume api-vm'"
    (desk.programs / "claude").write_text('#!/bin/sh\necho "$PWD $*"\nexit 7\n')
    (desk.programs / "claude").chmod(0o755)
    socket = nodes.runtime / "tmux"
    environ = {"PATH": f"{desk.programs}:{os.environ['PATH']}", "TMUX": f"{socket},1,0"}
    try:
        subprocess.run(["tmux", "-S", socket, "-f", "/dev/null", "new-session", "-d", "sleep 600"], check=True)
        done = nodes.run("spawn", "--resume", "api-vm", cwd=nodes.base, env=environ)
    finally:
        end_server(str(socket))
    assert done.returncode == 1
    assert f"{agent.home} --resume {ONE} --tools  --settings key --permission-mode default -- {RESUMED}" in done.stderr
    before_start = " ".join(done.stderr.partition(RESUMED)[0].split())
    assert "it keeps its --tools, --settings, --permission-mode" in before_start
    assert rows()[0]["handle"] == "api-vm", "a failed resume leaves the handle with the dead agent"


def test_a_resume_that_waits_at_a_dialog_is_not_started_twice(client):
    ran(client)
    spawn = Spawn(client, client.project)
    spawn.announce("api", ONE)
    spawn.describe_program(os.getpid(), start_ticks(os.getpid()), "claude", ())
    with pytest.raises(SlotTaken):
        Resumable(client, "api", [])
