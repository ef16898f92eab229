"""What `sotbus show` and `sotbus top` say about the dialogs of real agents."""

import json
import shlex
import shutil

from compat.releases import install_release
from harness.agents import Claude, Codex, unique
from harness.scenario import scenario
from harness.terminal import tmux, wait_until

MAY_RUN = "(may be running, if approved)"

WITHOUT_QUESTION_HOOK = "eefc4f33"
"""The commit of release 0.6.0."""


def expect_shown(box, agent, **wanted):
    def described():
        shown = {"request": ""} | box.json("show", agent.handle)
        return wanted.items() <= shown.items() and shown

    return wait_until(described, f"show has {wanted}")


def has_notified(box, agent, since):
    """Check whether a hook has reported the dialog again, as Claude Code's Notification does after some seconds."""
    path = next(box.home.path.glob(".sot-comm/state/sessions/*/current/claude*.json"))
    return json.loads(path.read_text())["active_at"] > since + 2


@scenario(Claude, Codex)
def show_follows_a_dialog(box, kind):
    agent = box.start(kind, *(("--permission-mode", "manual") if kind is Claude else ()), in_tmux=True)
    gate, content = box.home.path / "gate", unique("content")
    first_line = f"until test -e {gate}; do sleep 0.1; done; cat > notes <<EOF"
    request = f"to run{f' {MAY_RUN}' if kind is Codex else ''}: {first_line} (first of 3 lines)"
    agent.begin_turn()
    agent.respond({"run": f"{first_line}\n{content}\nEOF", "more": agent.OUTSIDE_SANDBOX if kind is Codex else {}})

    shown = json.loads(box.sotbus("show", "--wait", "1m", "--json", agent.handle))
    assert shown["state"] == "blocked"
    shown = expect_shown(box, agent, state="blocked", request=request)
    if kind is Claude:
        wait_until(lambda: has_notified(box, agent, shown["since"]), "the Notification")
    text = box.sotbus("show", agent.handle)
    assert f"\nasks {request}\n" in text
    assert content not in text
    assert f"asks {request}" in box.sotbus("top", "--once")
    _, _, socket, _, _, pane = shlex.split(text.partition("to answer: ")[2].splitlines()[0])
    assert "until test -e" in tmux(socket, "capture-pane", "-p", "-t", pane)

    agent.terminal.answer(*(("Do you want to proceed?", "Enter") if kind is Claude else ("Yes, proceed", "y")))
    if kind is Claude:
        expect_shown(box, agent, state="working", request="")
    gate.touch()
    agent.next_request()
    expect_shown(box, agent, state="working", request="")
    agent.respond("It is written.\nAnything else?")
    assert box.sotbus("show", "--wait", "1m", agent.handle).endswith("\n│ It is written.\n│ Anything else?\n")
    assert "said: It is written.\n" in box.sotbus("top", "--once")


@scenario()
def show_names_a_file_and_forgets_it_after_escape(box):
    agent, path = box.start(Claude, "--permission-mode", "manual"), box.home.project / "notes"
    agent.begin_turn()
    agent.respond({"tool": "Write", "given": {"file_path": str(path), "content": "private"}})
    expect_shown(box, agent, state="blocked", request=f"to write: {path}")
    agent.terminal.answer("Do you want to", "Escape")
    assert expect_shown(box, agent, state="idle", request="")["since"]
    assert "request" not in box.overview(agent)


def check_question(box, agent):
    options = [{"label": "Red", "description": "Warm"}, {"label": "Blue", "description": "Cold"}]
    question = {"question": "Which colour?", "header": "Colour", "options": options}
    if isinstance(agent, Claude):
        step = {"tool": "AskUserQuestion", "given": {"questions": [question | {"multiSelect": False}]}}
    else:
        agent.terminal.enter("/plan")  # only that mode has the tool
        step = {"tool": "message_user__request_user_input", "given": {"questions": [question | {"id": "colour"}]}}
    agent.begin_turn()
    agent.respond(step)
    expect_shown(box, agent, state="blocked", request="a question: Which colour?")
    agent.terminal.answer("Warm", "Enter")
    agent.next_request()
    expect_shown(box, agent, state="working", request="")


@scenario(Claude, Codex)
def show_has_an_agents_question(box, kind):
    check_question(box, box.start(kind))


@scenario()
def upgrade_adds_the_hook_for_questions_codex(box):
    box.run("sotbus", "setup", "--remove", "--yes")
    shutil.rmtree(box.state)  # the old release cannot read it
    (box.home.path / "old").mkdir()
    old = {"PYTHONPATH": str(install_release(WITHOUT_QUESTION_HOOK, box.home.path / "old").packages)}
    assert "0.6.0" in box.run("sotbus", "--version", environ=old).stdout
    box.run("sotbus", "setup", "--yes", environ=old)
    box.start(Codex, "--no-daemon", environ=old).quit()
    assert "sotbus setup" in box.diagnosis("hooks")["remedy"]

    assert "trust the sotbus hooks" in box.run("sotbus", "setup", "--yes").stdout
    assert "the new hooks" in box.diagnosis("hooks")["text"]
    box.hooks_reviewed = False
    agent = box.start(Codex)
    assert box.diagnosis("hooks")["status"] == "ok"
    check_question(box, agent)


@scenario()
def show_names_the_files_of_a_patch(box):
    agent = box.start(Codex, "--sandbox", "read-only", "--ask-for-approval", "on-request")
    agent.begin_turn()
    agent.respond({"run": "apply_patch <<'EOF'\n*** Begin Patch\n*** Add File: notes\n+private\n*** End Patch\nEOF"})
    expect_shown(box, agent, state="blocked", request="to edit: notes")
