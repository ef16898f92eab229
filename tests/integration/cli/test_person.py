"""A terminal that has not joined is the person, and nothing else is."""

import json
import re
import shlex
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest
from support.agents import NODE, OWN, U
from support.logins import terminal_with_ssh
from support.reader import PageBox, PageTerminal
from support.subagents import Parent
from support.terminal import BASH, Terminal
from support.tmux import end_server
from support.tools import new_pid_namespace, require_tool
from support.world import until

from sotbus.wire.message import MAX_TEXT_BYTES
from sotbus.wire.stored_message import StoredMessage

WHOAMI = "sotbus whoami"

WORKER = "sotbus join; sotbus poll --json >task; sotbus reply $(grep -o '[0-9A-Z]\\{26\\}' task) built; exec sleep 100"

SHELLS = {"bash": BASH, "dash": ("dash",), "zsh": ("zsh", "-f"), "fish": ("fish", "-N"), "tcsh": ("tcsh", "-f")}


@pytest.fixture
def terminal(nodes):
    nodes.serve()
    with Terminal(nodes) as made:
        yield made


@pytest.fixture
def agent(nodes, terminal):
    made = Parent(nodes, "api", U)
    yield made
    made.end()


def is_person(output):
    assert "comm home:" in output, output
    return "person:" in output


def next_mail(agent):
    status, out, errors = agent.run("poll", "--json", "--wait", "30")
    assert status == 0, errors
    return json.loads(out)


def answer(agent, text):
    question = next_mail(agent)["sotbus"]
    status, out, errors = agent.run("reply", question["id"], text)
    assert status == 0, (out, errors)
    return question


@pytest.mark.quick
def test_the_person_sends_and_reads_the_answer(terminal, agent):
    assert f"delivered -> api@{NODE}" in terminal.type("sotbus send api 'which port?'")
    question = answer(agent, "8080")
    assert StoredMessage.of_fields(question).is_from_person
    assert terminal.type("sotbus unread") == "1 1\n"
    shown = terminal.type("sotbus poll --wait 60")
    assert re.fullmatch(r"\[.*, id (\w+)\] \[api\] 8080\n", shown)
    assert "No new messages" in terminal.type("sotbus human")
    assert terminal.type(f"sotbus message {question['id']}").startswith("replied")
    reply = f"sotbus reply {re.search(r'id (.*?)]', shown)[1]} thanks"
    assert terminal.type(reply).startswith(f"delivered -> api@{NODE}\n")
    assert StoredMessage(next_mail(agent)).is_from_person
    for for_program in (f"{reply} | cat", f"{reply} --json"):
        assert f"{U}@{NODE}" in terminal.type(for_program)


def test_the_person_removes_a_message_from_their_inbox(nodes, terminal, agent):
    sent = json.loads(agent.run("send", "--json", "human", "the password is hunter2")[1])
    removal = f"sotbus prune --message {sent['id']} --yes"
    assert "was not removed" in terminal.type(removal)
    assert "hunter2" in terminal.type("sotbus poll")
    assert "Not joined" in terminal.type(f"timeout 60 {removal}")  # a script is not the person
    assert "freed" in terminal.type(removal)
    agent.run("send", "human", "next")
    assert "next" in terminal.type("sotbus human")
    kept = [path for path in nodes.base.rglob("*") if path.is_file() and b"hunter2" in path.read_bytes()]
    assert kept == []


def test_resuming_all_includes_a_terminal_that_was_paused_by_name(terminal):
    terminal.type("sotbus join shell")
    assert "no agent is running" in terminal.type("sotbus pause --all")
    assert terminal.type("sotbus pause shell") == "paused shell\n"
    assert terminal.type("sotbus resume --all") == "resumed shell\n"
    assert "no agent is running" in terminal.type("sotbus resume --all")


def test_an_answer_that_ask_has_shown_is_read(terminal, agent):
    terminal.begin("sotbus ask --body api 'which port?'")
    assert StoredMessage.of_fields(answer(agent, "8080")).is_from_person
    assert terminal.finish().endswith("8080\n")
    assert terminal.type("sotbus poll") == "No new messages.\n"
    assert "No new messages" in terminal.type("sotbus human")


@pytest.mark.parametrize(
    "words", ["send @api", "send api human --", "send --all", "send --key k --quiet api", "human send api human --"]
)
def test_each_form_of_send_is_the_persons(terminal, agent, words):
    assert "FAILED" not in terminal.type(f"sotbus {words} stop")
    assert StoredMessage(next_mail(agent)).is_from_person


def test_the_inbox_gets_the_result_of_a_job(terminal):
    assert "Your inbox will get" in terminal.type("sotbus run -- sleep 100")
    assert "  human  " in terminal.type("sotbus jobs")
    terminal.type("sotbus jobs cancel 1")
    assert "cancelled" in terminal.type("sotbus poll --wait 30")


@pytest.mark.parametrize("is_typed", [True, False], ids=["typed", "script"])
def test_the_inbox_gets_the_answer_to_a_spawned_task(nodes, terminal, is_typed):
    require_tool("tmux", "tmux")
    (nodes.base / "worker.sh").write_text(WORKER)
    terminal.type(f"export TMUX_TMPDIR={nodes.runtime}")
    try:
        terminal.type(f"{'' if is_typed else 'timeout 60'} sotbus spawn --name worker --task build . -- sh worker.sh")
        assert "] built" in terminal.type("sotbus poll --wait 30")
    finally:
        for socket in nodes.runtime.glob("tmux-*/*"):
            end_server(socket)
    assert StoredMessage(json.loads((nodes.base / "task").read_text())).is_from_person == is_typed


@pytest.mark.parametrize("name", SHELLS)
def test_a_command_at_any_shell_is_the_persons(nodes, name):
    require_tool(name, name)
    nodes.serve()
    for shell in (SHELLS[name], ("sh", "-c", f"{shlex.join(SHELLS[name])}; true")):  # as under login(1)
        with Terminal(nodes, shell) as terminal:
            assert is_person(terminal.type(f"echo | {WHOAMI} | cat"))
            assert name == "tcsh" or is_person(terminal.type(f'echo "$({WHOAMI})"'))


@pytest.mark.parametrize("line", [f"{WHOAMI} 2>&1", f'echo "$({WHOAMI})"', f"script -qc '{WHOAMI}; true' /dev/null"])
def test_other_typed_commands_are_the_persons(terminal, line):
    require_tool("script", "util-linux")
    assert is_person(terminal.type(line))


SCRIPTS = {
    "script": "sh plain",
    "no #! line": "./plain",
    "no #! line, substituted": 'echo "$(./plain)"',
    "job control": "bash -m plain",
    "piped": "cat plain | bash",
    "redirected": "bash <plain",
    "loop": "sh loop",
    "sh -c": f"sh -c '{WHOAMI}; true'",
    "make": "make -s",
    "python": "python3 program.py",
    "script that leads a terminal": "script -qc 'exec sh plain' /dev/null",
    "python that leads a terminal": "script -qc 'exec python3 program.py' /dev/null",
    "cron": f"setsid -w {WHOAMI}",
    "no terminal on input or error": f"{WHOAMI} </dev/null 2>&1 | cat",
    "agent with a terminal of its own": f"./claude -c \"script -qc '{WHOAMI}' /dev/null; true\"",
    "agent's variable": f"CLAUDECODE=1 {WHOAMI}",
    "conversation's variable": f"CODEX_THREAD_ID={U} {WHOAMI}",
    "job": f"SOTBUS_JOB=1 {WHOAMI}",
    "pinned": f"SOT_COMM_SELF_FILE=self {WHOAMI}",
    "joined": f"sotbus join; {WHOAMI}",
    "joined elsewhere": f"mkdir other; cd other; sotbus join; cd ..; {WHOAMI}",
    "left, but still has its ID": f"sotbus join; sotbus leave; {WHOAMI}",
    "registered": f"sotbus register; {WHOAMI}",
}


@pytest.mark.parametrize("line", SCRIPTS.values(), ids=SCRIPTS)
def test_no_script_agent_or_session_is_the_person(nodes, terminal, line):
    require_tool("script", "util-linux")
    (nodes.base / "plain").write_text(f"{WHOAMI}\ntrue\n")
    (nodes.base / "plain").chmod(0o755)
    (nodes.base / "loop").write_text(f"echo a | while read a; do {WHOAMI}; done\n")
    (nodes.base / "Makefile").write_text(f"all:\n\t{WHOAMI}\n")
    (nodes.base / "program.py").write_text(f"import subprocess\nsubprocess.run({WHOAMI.split()})\n")
    (nodes.base / "claude").symlink_to("/bin/sh")
    assert not is_person(terminal.type(line))


@pytest.mark.parametrize("options", ["-U --map-current-user", "-Ur --pid --fork --mount-proc"])
def test_a_shell_in_a_sandbox_is_not_the_person(nodes, options):
    new_pid_namespace()  # skips the test without namespaces
    nodes.serve()
    with Terminal(nodes, ("unshare", *options.split(), *BASH)) as terminal:
        assert not is_person(terminal.type(WHOAMI))


def test_the_person_does_not_take_the_handle_of_a_closed_terminal(nodes, terminal):
    with Terminal(nodes) as earlier:
        earlier.type("sotbus join --name old; sotbus send --from cron old 'for old'")
    assert "for old" not in terminal.type("sotbus poll")
    assert "for old" in terminal.type("sotbus join --name old; sotbus poll")


def test_from_makes_a_typed_command_anonymous(terminal, agent):
    terminal.type("sotbus send --from cron api done")
    assert next_mail(agent)["sotbus"]["origin"]["kind"] == "anonymous"


def test_each_tmux_window_is_the_person_until_it_joins(nodes, terminal):
    require_tool("tmux", "tmux")
    socket = nodes.runtime / "tmux"
    try:
        for name, line in (("joined", f"sotbus join; {WHOAMI}"), ("new", WHOAMI)):
            terminal.type(f"tmux -S {socket} new -d -s {name} {shlex.join(BASH)}")
            terminal.type(f"tmux -S {socket} send-keys -t {name} '{line} >out; mv out {name}' Enter")
            until((nodes.base / name).exists)
            assert is_person((nodes.base / name).read_text()) == (name == "new")
    finally:
        end_server(socket)


@pytest.fixture
def pair(federation):
    """The hub gpu and its spoke desk, each with an inbox of its own."""
    desk, gpu = federation.site("ann.desk"), federation.site("ann.gpu")
    federation.star(gpu, desk)
    federation.start()
    return desk, gpu


def shown_id(shown):
    return re.search(r"id (\w+)]", shown)[1]


@pytest.mark.slow
def test_what_on_starts_answers_where_it_was_typed(pair, tmp_path):
    desk, gpu = pair
    agent = gpu.agent("api")
    with terminal_with_ssh(desk, gpu, tmp_path) as terminal:
        terminal.type("sotbus on gpu send api 'train it'")
        answer(agent, "which branch?")
        shown = terminal.type("sotbus poll --wait 30")
        assert "] [api@gpu] which branch?\n" in shown
        assert "delivered" in terminal.type(f"sotbus reply {shown_id(shown)} main")
        assert "re" in answer(agent, "trained")
        assert "] [api@gpu] trained\n" in terminal.type("sotbus poll --wait 30")
        terminal.type("sotbus on gpu run -- true")
        assert "succeeded" in terminal.type("sotbus poll --wait 30")
        terminal.type("sotbus on gpu send --expect 1s api 'are you there?'")
        assert "No reply" in terminal.type("sotbus poll --wait 30")
        until(lambda: terminal.type("sotbus poll") == "No new messages.\n")
        assert "No new messages." in terminal.type("sotbus on gpu poll")


@pytest.mark.slow
def test_an_agent_that_on_spawns_answers_where_it_was_typed(pair, tmp_path):
    require_tool("tmux", "tmux")
    desk, gpu = pair
    (gpu.base / "worker.sh").write_text(f'sotbus() {{ {shlex.join(OWN)} "$@"; }}; {WORKER}')
    with terminal_with_ssh(desk, gpu, tmp_path) as terminal:
        try:
            spawned = terminal.type(f"sotbus on gpu spawn --name worker --task build {gpu.base} -- sh worker.sh")
            assert "] [worker@gpu] built" in terminal.type("sotbus poll --wait 30"), spawned
        finally:
            for socket in gpu.runtime.glob("tmux-*/*"):
                end_server(socket)


@pytest.mark.slow
def test_an_answer_waits_for_the_box_where_on_was_typed(pair, tmp_path):
    desk, gpu = pair
    agent = gpu.agent("api")
    with terminal_with_ssh(desk, gpu, tmp_path) as terminal:
        terminal.type("sotbus on gpu send api 'train it'")
    desk.process.end()
    answer(agent, "trained")
    until(lambda: list_failed_notices(gpu))
    desk.start()
    desk.until_linked()
    with Terminal(desk) as terminal:
        assert "] [api@gpu] trained\n" in terminal.type("sotbus poll --wait 50")


def list_failed_notices(site):
    """Return the reasons for which a node's notices wait."""
    with closing(sqlite3.connect(next(site.base.rglob("node.db")))) as database:
        return database.execute("SELECT why FROM notices WHERE state = 'pending' AND why <> ''").fetchall()


@pytest.mark.slow
def test_poll_names_another_inbox_with_unread_mail(pair):
    desk, gpu = pair
    assert gpu.agent("api").run("send", "human", "which branch?")[0] == 0
    with Terminal(desk) as terminal:
        assert "note: gpu has 1 unread message in your inbox; run 'sotbus on gpu poll'" in terminal.type("sotbus poll")
        gpu.process.end()
        assert terminal.type("sotbus poll") == "No messages.\n"


def test_a_script_at_a_terminal_is_told_how_to_send_as_the_person(terminal, agent):
    assert "'sotbus human send' sends as you" in terminal.type("timeout 60 sotbus send api done")


@pytest.mark.slow
def test_on_carries_whether_the_person_typed_it(pair, tmp_path):
    desk, gpu = pair
    (desk.base / "plain").write_text("sotbus on gpu whoami\ntrue\n")
    with terminal_with_ssh(desk, gpu, tmp_path) as terminal:
        assert is_person(terminal.type("sotbus on gpu whoami | cat"))
        assert is_person(terminal.type("sotbus on gpu whoami"))
        assert is_person(terminal.type(f"ssh -t gpu {shlex.quote(shlex.join(OWN))} whoami"))
        assert not is_person(terminal.type(f"ssh gpu {shlex.quote(shlex.join(OWN))} whoami"))
        assert not is_person(terminal.type("sh plain"))
        assert not is_person(terminal.type("sotbus join >/dev/null; sotbus on gpu whoami"))


@pytest.fixture
def lab(federation):
    """A hub and two spokes, whose inbox is on the laptop, and a colleague of the hub."""
    desk, gpu, laptop, bob = map(federation.site, ("ann.desk", "ann.gpu", "ann.laptop", "bob.fs"))
    federation.star(desk, gpu, laptop)
    federation.link(desk, bob, view=False)
    for site in (desk, gpu):
        site.more_config += '[human]\ninbox = "human@ann.laptop"\n'
    federation.start()
    return {site.host: site for site in federation.sites}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("here", "there"), [("desk", "desk"), ("gpu", "gpu"), ("gpu", "desk"), ("gpu", "laptop"), ("desk", "fs")]
)
def test_an_answer_is_shown_on_the_asking_box_and_can_be_answered_in_the_inbox(lab, here, there):
    agent = lab[there].agent("api")
    with Terminal(lab[here]) as terminal, Terminal(lab["laptop"]) as laptop:
        assert "delivered" in terminal.type(f"sotbus send api@{lab[there].name} 'which port?'")
        question = answer(agent, "which service?")
        assert StoredMessage.of_fields(question).is_from_person == (there != "fs")
        passed_on = laptop.type("sotbus poll --wait 30")
        assert re.search(rf"\] \[api(@(bob.)?{there})?\] which service\?\n", passed_on), passed_on
        shown = terminal.type("sotbus poll")
        assert "] which service?" in shown
        assert "sotbus on ann.laptop poll" in shown
        assert "sotbus on ann.laptop reply" in terminal.type(f"sotbus reply {shown_id(passed_on)} web")
        assert "--expect does not work" in laptop.type(f"sotbus reply --expect 9s {shown_id(passed_on)} web")
        assert f"@{lab[there].name}" in laptop.type(f"sotbus reply {shown_id(passed_on)} web")
        reply = answer(agent, "8080")
        assert (reply["thread"], reply["re"].endswith(shown_id(shown))) == (question["id"], True)
        assert "] 8080" in laptop.type("sotbus poll --wait 30")
        thread = laptop.type(f"sotbus thread {shown_id(passed_on)}")
        assert "] web" in thread
        assert f"sotbus on ann.{here} thread {reply['re']}" in thread


READER = """import pathlib, sotbus.sync
with sotbus.sync.open_bus("reader") as bus:
    bus.serve(lambda request: pathlib.Path(request.text).read_bytes().decode())
"""


@pytest.mark.slow
def test_an_answer_reaches_the_inbox_with_its_text_and_fields(lab):
    desk, laptop = lab["desk"], lab["laptop"]
    table = "1,2\r\n" * 40_000 + "> x\ry\u2028z\n\n"
    texts = {"table": table.ljust(MAX_TEXT_BYTES - 2, "x"), "blank": "\n" * MAX_TEXT_BYTES, "empty": ""}
    for name, text in texts.items():
        (desk.base / name).write_bytes(text.encode())
    with subprocess.Popen([sys.executable, "-c", READER], env=desk.environ(), cwd=desk.base) as service:
        try:
            until(lambda: "reader" in desk.command("service").stdout)
            sent = [desk.command("human", "send", "--json", "reader", name).stdout for name in (*texts, "missing")]
            until(lambda: laptop.command("human", "log", "--json").stdout.count("\n") == len(sent))
        finally:
            service.kill()
    shown = [json.loads(line) for line in laptop.command("human", "--json").stdout.splitlines()]
    assert [message["text"] for message in shown[:-1]] == list(texts.values())
    assert [message["re"] for message in shown] == [json.loads(line)["id"] for line in sent]
    assert [message.get("error") for message in shown] == [None, None, None, True]
    with Terminal(laptop) as terminal:
        terminal.type(f"sotbus message {shown[0]['id']} --body >{shlex.quote(str(laptop.base / 'body'))}")
    assert (laptop.base / "body").read_bytes() == texts["table"].encode()


@pytest.mark.slow
def test_the_reply_in_the_inbox_ends_an_agents_wait(lab):
    agent = lab["gpu"].agent("api")
    with Terminal(lab["desk"]) as terminal, Terminal(lab["laptop"]) as laptop:
        terminal.type("sotbus send api@gpu 'train it'")
        _, out, _ = agent.run("reply", "--json", "--expect", "60s", next_mail(agent)["sotbus"]["id"], "which branch?")
        laptop.type("sotbus poll --wait 30; sotbus human reply 1 main")
        assert agent.run("message", json.loads(out)["id"])[1].startswith("replied")


@pytest.mark.slow
def test_what_is_read_on_the_asking_box_is_not_new_in_the_inbox(lab):
    with Terminal(lab["gpu"]) as terminal, Terminal(lab["laptop"]) as laptop:
        assert "succeeded" in terminal.type("sotbus run -- sleep 3; sotbus poll --wait 30")
        terminal.type("sotbus run -- false")
        until(lab["laptop"].texts)
        assert laptop.type("sotbus unread") == "1 1\n"
        assert "failed" in terminal.type("sotbus poll")
        until(lambda: laptop.type("sotbus unread") == "1 0\n")
        assert "unread" not in terminal.type("sotbus top --once").partition("\n\n")[0]
        assert laptop.type("sotbus poll") == "No new messages.\n"


@pytest.mark.slow
def test_the_person_works_while_the_inbox_is_asleep(lab):
    gpu, laptop = lab["gpu"], lab["laptop"]
    agent = gpu.agent("api")
    laptop.process.end()
    with Terminal(gpu) as terminal:
        terminal.begin("sotbus ask api@gpu 'which port?'")
        answer(agent, "8080")
        assert "] 8080" in terminal.finish()
        terminal.type("sotbus run -- true")
        assert "succeeded" in terminal.type("sotbus poll --wait 30")
        terminal.type("sotbus send --expect 1s api@gpu 'are you there?'")
        assert "notice" not in terminal.type("sotbus jobs")
    laptop.start()
    until(laptop.texts, 90)
    (silence,) = laptop.texts()
    assert "No reply" in silence


@pytest.mark.slow
def test_a_command_in_another_boxs_notice_runs_on_that_box(lab):
    with Terminal(lab["gpu"]) as terminal, Terminal(lab["laptop"]) as laptop:
        terminal.type("sotbus run --expect 1s -- sleep 100")
        try:
            assert "sotbus on ann.gpu jobs cancel 1" in laptop.type("sotbus poll --wait 30")
            assert "sotbus jobs cancel 1" in terminal.type("sotbus poll")
        finally:
            terminal.type("sotbus jobs cancel 1")


@pytest.mark.slow
def test_a_terminal_is_the_person_while_the_node_is_down_but_not_before_setup():
    with PageBox("vm") as box:
        terminal = PageTerminal(box)
        assert not is_person(terminal.run(WHOAMI, 1))
        terminal.run("sotbus setup --yes && sotbus node stop")
        assert is_person(terminal.run(WHOAMI))
        assert "sotbus node restart" in terminal.run("sotbus send @api hello", 1)
