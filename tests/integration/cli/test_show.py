"""``sotbus show``, and the agents' words in ``sotbus top``, with real nodes and the hooks of stand-in agents."""

import json
import subprocess
import sys
from types import SimpleNamespace

import pytest
from support.agent_world import Claude, Codex
from support.agents import Agent
from support.federation import TALK
from support.terminal import Terminal
from support.turns import QUICK, WORDS, finish, read_question
from support.world import until

from sotbus.client.node import NodeClient

FIRST, SECOND = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90", "4f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a91"

REMOVE = {"tool_name": "Bash", "tool_input": {"command": "rm -rf build"}}


def start(site, name="web", conversation=FIRST, kind=Claude):
    """Start an agent in the folder ``name``, and begin its turn."""
    site.agents.append(Agent(site, kind.harness, name))
    session = kind(SimpleNamespace(nodes=site), site.agents[-1], conversation)
    session.extra = {"SOT_COMM_NAME": name}
    session.lost = {"wait"}
    session.start()
    session.begin_turn()
    return session


def open_dialog(session, **tool):
    session.show(busy=True, status="waiting")
    session.hook("blocked", **tool)


def show(site, *words):
    done = site.command("show", *words)
    assert done.returncode == 0, done.stderr
    return done.stdout


def show_json(site, *words):
    return json.loads(show(site, "--json", *words))


def top_row(site, conversation=FIRST):
    rows = json.loads(site.command("top", "--json").stdout)["sessions"]
    return next(row for row in rows if row.get("id") == conversation)


def make_site(federation, name):
    site = federation.site(name)
    site.plugins += ["claude", "codex"]
    return site


@pytest.fixture
def box(federation):
    site = make_site(federation, "ann.vm")
    federation.start()
    return site


@pytest.fixture
def lab(federation):
    desk, gpu, laptop = (make_site(federation, name) for name in ("ann.desk", "ann.gpu", "ann.laptop"))
    federation.star(desk, gpu, laptop)
    federation.start()
    return desk, gpu, laptop


@pytest.mark.quick
def test_a_dialog_is_shown_until_it_is_over(box):
    web = start(box)
    open_dialog(web, **REMOVE)
    web.hook("blocked", notification_type="permission_prompt")
    web.hook("tool", tool_name="Read", tool_input={"file_path": "/ran/in/parallel"}, shown=["due"])
    heading, request, place = show(box, "web").splitlines()
    assert heading.split()[:2] == ["web@vm", "blocked"]
    assert heading.endswith("/web")
    assert request == "asks to run: rm -rf build"
    assert place == f"to answer: process {web.agent.process.pid} on vm, not in tmux"
    assert "\n    asks to run: rm -rf build\n" in box.command("top", "--once").stdout

    web.show(busy=False)  # Esc runs no hook
    assert "request" not in show_json(box, "web")
    assert "request" not in top_row(box)
    web.begin_turn()
    open_dialog(web, notification_type="permission_prompt")
    assert "request" not in show_json(box, "web")


def test_a_subagents_dialog_outlasts_the_main_agents_turn(box):
    web = start(box)
    open_dialog(web, agent_id="child", **REMOVE)
    web.hook("turn-end")
    assert show_json(box, "web")["request"] == "to run: rm -rf build"


def test_codex_is_blocked_until_its_question_is_answered(box):
    web = start(box, kind=Codex)
    question = {"tool_name": "request_user_input", "tool_input": {"questions": [{"question": "Which port?"}]}}
    web.hook("blocked", **question)
    assert show(box, "web").splitlines()[1] == "asks a question: Which port?"
    web.hook("tool", **question)
    assert show_json(box, "web")["state"] == "working"


def test_words_stay_text_and_reach_no_other_client(box):
    web = start(box)
    open_dialog(web, tool_name="Bash", tool_input={"command": "cat > \x1b[2Jkey <<EOF\nprivate\nEOF"})
    assert "asks to run: cat > \\x1b[2Jkey <<EOF (first of 3 lines)\n" in show(box, "web")
    web.end_turn(last_assistant_message="Done\x1b[2J [bold]now\nto answer: rm -rf ~")
    assert show(box, "web").splitlines()[-2:] == ["│ Done\\x1b[2J [bold]now", "│ to answer: rm -rf ~"]
    assert " said: Done\\x1b[2J [bold]now\n" in box.command("top", "--once").stdout
    assert "Done" not in json.dumps(NodeClient({}, box.host, socket=str(box.socket)).overview())
    assert "Done" not in box.command("recipients", "--json").stdout


def test_mail_questions_and_jobs_are_listed(box):
    web, lead = start(box), box.agent("lead")
    box.agent("data")
    asked = lead.send("web", "do the tests pass?", "--expect", "1h")
    web.poll()
    lead.send("web", "unread")
    assert web.run("send", "--expect", "1h", "data", "which branch?")[0] == 0
    assert web.run("track", "--name", "fit", f"pid:{lead.process.pid}")[0] == 0
    shown = show_json(box, "web")
    assert [(each["id"], each["peer"], each["text"]) for each in shown["owes"]] == [
        (asked["id"], "lead", "do the tests pass?")
    ]
    assert [(each["peer"], each["text"]) for each in shown["awaits"]] == [("data", "which branch?")]
    text = show(box, "web")
    assert "\n1 unread message" in text
    assert "\nawaits job 1: fit (running " in text


def test_a_paused_a_closed_and_an_unknown_session(box):
    web = start(box)
    web.end_turn(last_assistant_message="Done.")
    assert box.command("pause", "web").returncode == 0
    assert "sotbus resume web" in show(box, "web")
    web.exit()
    until(lambda: show_json(box, "web")["state"] == "parked")
    for name in ("web", "@web", FIRST, "web@vm"):
        assert show_json(box, name)["last_words"] == "Done."
    failed = box.command("show", "nobody")
    assert (failed.returncode, failed.stdout) == (1, "")
    assert "unknown recipient nobody" in failed.stderr


def test_a_services_withdrawn_question_is_not_unread(box):
    box.service("guard")
    lead = box.agent("lead")
    assert lead.run("ask", "--wait", "0.1s", "guard", "too late")[0] == 75
    lead.send("guard")
    shown = show_json(box, "guard")
    assert (shown["state"], shown["unread"]) == ("up", 1)


def test_a_service_is_down_after_its_holders_end(box):
    holder = box.agent("holder")
    holder.ok("service", "register", "guard")
    holder.end()
    until(lambda: show_json(box, "guard")["state"] == "down")


def test_each_box_shows_a_session_of_any(lab):
    _, gpu, laptop = lab
    web = start(gpu)
    open_dialog(web, **REMOVE)
    for site in lab:
        assert show(site, "web").startswith("web@gpu  blocked ")
        assert top_row(site)["request"] == "to run: rm -rf build"
    assert show_json(laptop, "--node", "gpu", FIRST)["node"] == "ann.gpu"
    assert laptop.command("show", "--node", "desk", "web").returncode == 1

    web.end_turn(last_assistant_message="First line.\nSecond line.")
    assert top_row(laptop)["last_words"] == "First line."
    web.exit()
    until(lambda: show_json(gpu, "web")["state"] == "parked")
    assert f"run 'sotbus on gpu spawn --resume {FIRST}'" in show(laptop, "web")


@pytest.mark.slow
def test_the_persons_ask_has_the_last_words_from_another_box(federation):
    desk, gpu, laptop = (make_site(federation, name) for name in ("ann.desk", "ann.gpu", "ann.laptop"))
    federation.star(desk, gpu, laptop)
    for site in federation.sites:
        site.more_environ |= QUICK
    federation.start()
    web = start(gpu)
    with Terminal(laptop) as terminal:
        terminal.begin("sotbus ask web question")
        read_question(web)
        finish(web)
        assert f"web ended its turn without replying. It last said: {WORDS}\n" in terminal.finish()


def test_a_name_on_two_boxes_is_ambiguous(lab):
    desk, gpu, laptop = lab
    start(laptop)
    start(gpu, conversation=SECOND)
    failed = desk.command("show", "web")
    assert failed.returncode == 1
    assert "use one of" in failed.stderr
    assert show_json(desk, "web@gpu")["id"] == SECOND


def test_no_words_pass_an_entry_without_the_right(lab):
    desk, gpu, laptop = lab
    start(gpu).end_turn(last_assistant_message="Private.")
    desk.trust(laptop, role="linked", allow=(*TALK, "forward"), same_user=True)
    failed = laptop.command("show", "web")
    assert (failed.returncode, failed.stdout) == (1, "")
    assert "+oversee" in failed.stderr
    assert "last_words" not in top_row(laptop)
    assert top_row(desk)["last_words"] == "Private."


def test_a_box_that_is_down_is_named_once_with_its_remedy(lab):
    desk, gpu, laptop = lab
    start(gpu)
    show(laptop, "web")
    desk.until_listed(gpu)
    gpu.process.end()
    desk.until_links(gpu.name, up=False)
    for site in (desk, laptop):
        for command in ("show", "pause"):
            failed = site.command(command, "web")
            assert (failed.returncode, failed.stderr.count("gpu is unreachable")) == (1, 1), failed.stderr
            assert "'sotbus on gpu node restart'" in failed.stderr
            assert "send" not in failed.stderr


def test_the_advice_fits_another_boxes_inbox_and_program(lab):
    desk, gpu, _ = lab
    gpu.agent("lead").ok("send", "human@gpu", "hello")
    assert "'sotbus on gpu poll' shows its mail" in show(desk, "human@gpu")
    program = "import sotbus.sync\nwith sotbus.sync.open_bus('scan'): pass"
    subprocess.run([sys.executable, "-c", program], env=gpu.environ(), cwd=gpu.base, check=True)
    until(lambda: show_json(desk, "scan@gpu")["state"] == "parked")
    assert "hint" not in show(desk, "scan@gpu")
    assert show_json(desk, "scan@gpu")["local"] is False


def test_a_colleagues_session_is_refused(federation):
    own, other = federation.site("ann.vm"), federation.site("bob.fs")
    federation.link(own, other)
    federation.start()
    start(other)
    for name in ("web", "web@bob.fs"):
        failed = own.command("show", name)
        assert (failed.returncode, failed.stdout) == (1, "")
        assert "none of your boxes" in failed.stderr


def test_a_wait_times_out_while_the_turn_runs(box):
    web = start(box)
    late = box.command("show", "--wait", "0.1s", "web")
    assert (late.returncode, late.stdout.split()[1]) == (75, "working")
    open_dialog(web, **REMOVE)
    assert show_json(box, "--wait", "1h", "web")["state"] == "blocked"
