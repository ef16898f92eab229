"""A conversation that ``sotbus spawn --resume`` brings back may do no more than before."""

import json
import re

from harness.agents import Claude, Codex, CodexUnlisted
from harness.drivers.hermes import Hermes
from harness.drivers.opencode import Opencode1
from harness.drivers.pi import Pi
from harness.scenario import scenario
from harness.scenarios.spawning import kill, resume, spawn
from harness.terminal import wait_until

from sotbus.api import harness_named

HARMLESS = {
    "claude": """
        --add-dir --allow-account-switch --allow-dangerously-skip-permissions --allowedTools --allowed-tools
        --autocompact --ax-screen-reader --bg --background --betas --brief --chrome --cloud --continue
        --dangerously-skip-permissions --debug --debug-file --desktop --effort --environment
        --exclude-dynamic-system-prompt-sections --fallback-model --file --fork-session --forward-subagent-text
        --from-pr --help --ide --include-hook-events --include-partial-messages --json-schema --model --name
        --no-session-persistence --output-format --print --prompt-suggestions --remote-control
        --remote-control-session-name-prefix --replay-user-messages --resume --session-id --system-prompt-snapshot
        --teleport --tmux --verbose --version --worktree
    """,
    "codex": """
        --add-dir --approve-for-me --ask-for-approval --cd --cloud --color --cyber-access-program
        --dangerously-bypass-approvals-and-sandbox --dangerously-bypass-hook-trust --env --ephemeral --help --image
        --json --local-provider --model --no-alt-screen --no-daemon --oss --output-last-message --output-schema --remote
        --remote-auth-token-env --sandbox --search --skip-git-repo-check --strict-config --thread-source --trust
        --version --worktree
        --approvals-reviewer --effort --read-memories --reasoning-summary --service-tier --subagents --verbosity
    """,
}
"""The options that restrict nothing, or that the agent restores by itself."""


@scenario(Claude, Codex)
def every_option_is_classified(box, kind):
    """A new version may add an option that restricts."""
    text = box.run(kind.PROGRAM, "--help").stdout + (box.run("codex", "exec", "--help").stdout if kind is Codex else "")
    declared = " ".join(re.findall(r"^(?:  -\w, |  |      )(--[\w-]+(?:, --[\w-]+)?)(?= [<\[ ]|$)", text, re.MULTILINE))
    options = set(re.findall(r"--[\w-]+", declared))
    assert len(options) > 20
    harness = harness_named(kind.NAME)
    dropped = {option for option in options if not harness.restricting_options({}, [option, "plan"])}
    assert dropped <= set(HARMLESS[kind.NAME].split()), dropped - set(HARMLESS[kind.NAME].split())


def kill_and_resume(box, agent):
    kill(box, agent)
    wait_until(lambda: not box.recipient(agent.id)["live"], "the node sees the death")
    return resume(box, agent, agent.handle)


def check_denials(agent):
    assert "denied" in agent.run("echo ran")
    assert "denied" in agent.run("printf ran")
    assert not agent.request.offers("Edit")
    agent.end_turn()


DENIALS = (
    *("--disallowedTools", "Bash(echo *)", "--tools=Bash,Read"),
    *("--settings", json.dumps({"permissions": {"deny": ["Bash(printf *)"]}, "env": {"KEY": "a-secret"}})),
)


@scenario()
def denials_survive_claude(box):
    agent = box.start(Claude, *DENIALS, "--permission-mode", "acceptEdits")
    agent.terminal.press("BTab", "BTab", "BTab")
    agent.terminal.expect("manual mode on")  # which Claude Code itself would resume as auto mode
    agent.begin_turn()
    check_denials(agent)
    assert "a-secret" not in kill_and_resume(box, agent)
    check_denials(agent)
    agent.terminal.enter("/clear")
    wait_until(lambda: not box.recipient(agent.id)["live"], "the conversation is cleared")
    agent.take_turn()
    kill_and_resume(box, agent)
    check_denials(agent)
    agent.terminal.expect("manual mode on")
    assert box.run("grep", "-r", "a-secret", box.home.path / ".sot-comm", status=None).returncode == 1


@scenario()
def denials_survive_the_background_claude(box):
    """The first session gets a new process of the daemon, and the second one a spare, whose command line is bare."""
    moved = box.start(Claude, *DENIALS)
    moved.take_turn()
    moved.terminal.enter("/background")
    jobs = box.home.path / ".claude/jobs"
    state = wait_until(lambda: next(jobs.glob("*/state.json"), None), "the job exists")
    moved.id = json.loads(state.read_text())["sessionId"]
    moved.expect_joined()
    wait_until(lambda: box.run("pgrep", "-f", "^claude bg-spare", status=None).returncode == 0, "a spare runs")
    spare = Claude(box)
    box.run("claude", "--bg", "a task", *DENIALS)
    spare.adopt("a task")
    spare.expect_joined()
    spare.end_turn()
    for agent in (moved, spare):
        box.run("claude", "stop", agent.id[:8])
        wait_until(lambda agent=agent: not box.recipient(agent.id)["live"], "it stops")
        resume(box, agent, agent.id)
        check_denials(agent)


@scenario()
def limit_of_print_mode_prevents_a_resume_claude(box):
    agent = Claude(box, box.terminal("claude", "-p", "a task", "--max-budget-usd", "1"))
    agent.adopt("a task")
    agent.respond("done")
    agent.terminal.expect_end()
    status, output = spawn(box, "--resume", agent.id)
    assert status == 1
    assert "--max-budget-usd" in output


def check_codex_limits(agent):
    assert not agent.request.offers("multi_agent")
    assert not agent.request.offers("view_image")
    assert '"type": "web_search"' not in agent.request.everything
    assert "Read-only file system" in agent.run("touch forbidden")
    agent.end_turn()


@scenario(Codex, CodexUnlisted)
def denials_survive(box, kind):
    """The sandbox is one that Codex restores by itself, and the profile and ``-c`` must not widen it.

    Only an unlisted model has ``multi_agent`` and ``web_search`` among its tools.
    """
    (box.home.path / ".codex/strict.config.toml").write_text(
        'sandbox_mode = "workspace-write"\n[features]\nview_image = false\n'
    )
    settings = ("-c", "web_search=disabled", "-c", "sandbox_mode=workspace-write")
    agent = box.start(kind, "-pstrict", "--disable", "multi_agent", *settings, "--sandbox", "read-only")
    agent.begin_turn()
    check_codex_limits(agent)
    for _ in range(2):
        kill_and_resume(box, agent)
        check_codex_limits(agent)


@scenario()
def sandbox_of_the_daemon_survives_codex(box):
    agent = box.start(Codex, "--sandbox", "read-only", "--ask-for-approval", "never")
    agent.quit()
    wait_until(lambda: not box.live_handles(), "it leaves")
    resume(box, agent, agent.handle)
    assert "Read-only file system" in agent.run("touch forbidden")
    assert "approval policy is Never" in agent.run("touch forbidden", **Codex.OUTSIDE_SANDBOX)


@scenario(Pi, Hermes, Opencode1)
def withheld_tool_survives(box, kind):
    options, environ, tool = {
        Pi: (("-xt", "write"), {}, "write"),
        Hermes: (("--toolsets", "terminal,sotbus"), {}, "write_file"),
        Opencode1: ((), {"OPENCODE_PERMISSION": '{"webfetch": "deny"}'}, "webfetch"),
    }[kind]
    agent = box.start(kind, *options, environ=environ)
    agent.take_turn()
    assert not agent.request.offers(tool)
    agent.quit()
    wait_until(lambda: not box.live_handles(), "it leaves")
    resume(box, agent, agent.handle)
    assert not agent.request.offers(tool)
