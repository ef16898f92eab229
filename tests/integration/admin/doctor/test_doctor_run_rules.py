"""``doctor`` warns of permission rules that let ``sotbus run`` start any command, and of no others."""

import json
import shlex
import subprocess

import pytest
from support.agent_world import conversation
from support.doc_examples import code_blocks, page_section

from sotbus.admin.doctor.checks.run_rules import admits_any_command
from sotbus.api import harness_named

SECTION = page_section("jobs.md", "Permissions and sandboxes")

CLAUDE, CODEX = ".claude/settings.json", ".codex/rules/default.rules"


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def allowing(*rules):
    return json.dumps({"permissions": {"allow": rules}})


def verdicts(home, name, text):
    write(home / {"claude": CLAUDE, "codex": CODEX}[name], text)
    installer = harness_named(name).installer({"HOME": str(home)})
    return [admits_any_command(pattern) for rule, pattern in installer.allowed_commands([]) if str(home) in rule]


@pytest.mark.quick
@pytest.mark.parametrize(
    "rule",
    [
        *(f"sotbus run -- {words} *" for words in ("conda run -n x", "flock x", "salloc", "python -W ignore")),
        *("sotbus *", "sotbus:*", "sotbus*", "sotbus r*", "sotbus * --json", "~/.local/bin/sotbus run *"),
        *("sotbus run *", "sotbus run:*", "sotbus run*", "sotbus run -- *", "sotbus run --:*", "sotbus run --*"),
        *("sotbus --config f run *", "sotbus run --expect 2h *", "sotbus run --stdin --name=a -- *"),
        *("sotbus run --name * -- sbatch *", "sotbus run --expect=* -- sbatch *", "sotbus run * -- sbatch *"),
        *("sotbus run -- ssh hpc *", "sotbus run -- ssh hpc sbatch *", "sotbus run -- ssh hpc 'cd * && sbatch a'"),
        *("sotbus run -- bash *", "sotbus run bash:*", "sotbus run -- /bin/sh -c *", 'sotbus run -- sh -c "make *"'),
        *("sotbus run -- python3.11 -u *", "sotbus run -- python*", "sotbus run -- uv run python *"),
        *("sotbus run -- env LR=* ./train.sh", "sotbus run -- timeout 2h *", "sotbus run -- ./*"),
    ],
)
def test_a_wide_rule_of_claude_code(tmp_path, rule):
    assert verdicts(tmp_path, "claude", allowing(f"Bash({rule})")) == [True]


@pytest.mark.parametrize(
    "rule",
    [
        *("*", "git *", "sotbus run", "sotbus reply:*", "sotbus send run *", "sotbus run -- ssh hpc sbatch a.sh"),
        *("sotbus run -- sbatch*", "sotbus run --name bash -- sbatch *", "sotbus run -- bash train.sh *"),
        *("sotbus run -- python -u -m train *", "sotbus run -- env LR=1 timeout 2h ./train.sh *"),
    ],
)
def test_a_narrow_rule_of_claude_code(tmp_path, rule):
    assert verdicts(tmp_path, "claude", allowing(f"Bash({rule})")) == [False]


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ('pattern=["sotbus"]', [True]),
        ('["sotbus", "run"], "allow"', [True]),
        ('pattern=["sotbus", ["jobs", "run"]], decision="allow"', [False, True]),
        ('pattern=["sotbus", "run", "--", "ssh", "hpc"]', [True]),
        ('pattern=["sotbus", "run", "--", "sh", "-c", "wc *.txt"]', [False]),
        ('pattern=["sotbus", "run"], decision="prompt"', []),
        ("pattern=COMPUTED", []),
        ("pattern=7", []),
        ("", []),
        ("(", []),
    ],
)
def test_a_rule_of_codex(tmp_path, arguments, expected):
    assert verdicts(tmp_path, "codex", f"# a comment\nprefix_rule({arguments})\n") == expected


@pytest.mark.parametrize("text", ["{,", "[]", '{"permissions": {"allow": "Bash(sotbus *)"}}', allowing(7, "Read(*)")])
def test_invalid_settings_are_skipped(tmp_path, text):
    assert verdicts(tmp_path, "claude", text) == []


@pytest.mark.parametrize(("name", "language"), [("claude", "json"), ("codex", "starlark")])
def test_the_documented_rules_are_narrow(tmp_path, name, language):
    [text] = code_blocks(SECTION, language)
    assert set(verdicts(tmp_path, name, text)) == {False}


def test_the_rules_of_setup_are_narrow(tmp_path):
    rules = harness_named("claude").installer({"HOME": str(tmp_path)}).rules().names
    assert set(verdicts(tmp_path, "claude", allowing(*rules))) == {False}


@pytest.mark.parametrize("word", ["", "a b", "it's", "$(false); `false` | *", "!1\nx", "-oProxyCommand=false", "é\\"])
def test_the_documented_wrapper_passes_its_arguments_unchanged(tmp_path, word):
    """The stand-in for ssh has its command line interpreted by a shell, as sshd does."""
    [wrapper] = code_blocks(SECTION, "bash")
    write(tmp_path / "ssh", '#!/bin/sh\nwhile [ "$1" != hpc ]; do shift; done; shift; cd; exec sh -c "$*"\n')
    write(tmp_path / "sbatch", '#!/bin/sh\nprintf "%s\\0" "${PWD##*/}" "$@"\n')
    write(tmp_path / ".profile", f"PATH={shlex.quote(str(tmp_path))}:$PATH\n")
    for program in ("ssh", "sbatch"):
        (tmp_path / program).chmod(0o755)
    (tmp_path / f"-{word}x").mkdir()
    environ = {"HOME": str(tmp_path), "PATH": f"{tmp_path}:/usr/bin:/bin"}
    output = subprocess.check_output(["bash", "-c", wrapper, "hpc-sbatch", f"-{word}x", word, "a.sh"], env=environ)
    assert output.decode().endswith(f"-{word}x\0{word}\0a.sh\0")


def test_doctor_warns_of_the_users_rules_and_of_a_running_sessions(desk):
    def diagnosis():
        checks = json.loads(desk.nodes.command("doctor", "--json").stdout)
        return next(check for check in checks if check["name"] == "run-rules")

    for name in ("claude", "codex"):
        (desk.nodes.base / ".local/share/sotbus/plugins" / name).mkdir(parents=True)
    project = desk.claude(conversation(1), lost=["wait"]).cwd
    assert not diagnosis().get("remedy")
    write(desk.nodes.base / CLAUDE, allowing("Bash(sotbus *)"))
    write(project / ".claude/settings.local.json", allowing("Bash(sotbus jobs)", "Bash(sotbus run *)"))
    write(project / CODEX, 'prefix_rule(pattern=["sotbus", "run"])')
    check = diagnosis()
    assert (check["status"], "docs/jobs.md" in check["remedy"]) == ("ok", True)
    assert check["text"].partition(": ")[2].split(", ") == [
        f"{desk.nodes.base / CLAUDE} allows Bash(sotbus *)",
        f"{project}/.claude/settings.local.json allows Bash(sotbus run *)",
        f"{project / CODEX} allows the prefix [sotbus run]",
    ]
