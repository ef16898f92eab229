"""The options of each agent that ``sotbus spawn --resume`` repeats."""

import json
import shlex

import pytest

from sotbus.api import harness_named


@pytest.mark.parametrize(
    ("harness", "started", "repeated"),
    [
        ("claude", "go --disallowedTools 'Bash(rm *)' Edit --model m", "--disallowedTools 'Bash(rm *)' Edit"),
        ("claude", "--disallowed-tools=Edit go --tools '' --verbose", "--disallowed-tools Edit --tools ''"),
        ("claude", "--settings '{\"a\":\"b=c\"}' --restricted", "--settings '{\"a\":\"b=c\"}' --restricted"),
        ("claude", "--append-system-prompt '- never push' go", "--append-system-prompt '- never push'"),
        ("claude", "--permission-mode=plan --agent=reader", "--permission-mode plan --agent reader"),
        ("claude", "--permission-mode bypassPermissions --allowedTools Bash --add-dir / -- --restricted", ""),
        ("codex", "-pwork resume -c a=b --disable=apps go", "-p work -c a=b --disable apps"),
        ("codex", "exec --ignore-rules --config=a=b", "--ignore-rules --config a=b"),
        ("codex", "exec --no-subagents --web-search cached --effort low", "--no-subagents --web-search cached"),
        ("codex", "exec --subagents --web-search=live", ""),
        ("codex", "-s read-only -c 'sandbox_mode = \"workspace-write\"' --search --add-dir /", ""),
        ("pi", "cli.js -xt bash -t -write -nbt --api-key secret -a go", "-xt bash -t -write -nbt"),
        ("pi", "cli.js -e guard.ts --plan --model m --set=low --zone a go", "-e guard.ts --plan --set low --zone a"),
        ("hermes", "chat -tweb --toolset=file --yolo --ignore-rules", "-t web --toolset file --ignore-rules"),
        ("antigravity", "-sandbox --mode=plan --dangerously-skip-permissions", "-sandbox --mode plan"),
    ],
)  # fmt: skip
def test_only_the_options_that_can_restrict_are_repeated(harness, started, repeated):
    options = harness_named(harness).restricting_options({}, shlex.split(started))
    assert [word for option in options for word in option] == shlex.split(repeated)


def test_a_spare_process_of_claude_code_has_the_options_of_its_job(tmp_path):
    claude, environ = harness_named("claude"), {"CLAUDE_JOB_DIR": str(tmp_path)}
    ((unknown,),) = claude.restricting_options(environ, ["--bg-spare", "claim.sock"])
    assert unknown in claude.unrepeatable_options
    (tmp_path / "state.json").write_text(json.dumps({"respawnFlags": ["--disallowedTools=Edit", "--model", "m"]}))
    assert list(map(list, claude.restricting_options(environ, ["--bg-spare"]))) == [["--disallowedTools", "Edit"]]
