"""When a command's module is imported, and what it may need: that happens before its arguments are parsed."""

import subprocess
import sys

import pytest

from sotbus.cli.commands import COMMANDS

EXTRAS = (
    *("anyio", "apprise", "cryptography", "h11", "hypercorn", "mcp", "mcp_types", "nats"),
    *("prometheus_client", "pytest", "requests", "rich", "starlette", "textual", "wsproto"),
)

AT_THE_IMPORT = """
class Finder:
    def find_spec(self, name, path=None, target=None):
        if name == "sotbus.cli.send":
            {action}

sys.meta_path.insert(0, Finder())
from sotbus.cli import entry
sys.exit(entry.run())
"""


def run_python(code, *words):
    program = f"import os, signal, sys, threading\n{code}"
    return subprocess.run([sys.executable, "-c", program, *words], capture_output=True, text=True)


def send_until_the_import(action, command="send"):
    return run_python(AT_THE_IMPORT.format(action=f"{action}; os._exit(0)"), *command.split(), "@bob", "the password")


def test_the_list_of_commands_imports_none_of_them():
    code = "from sotbus.cli.main import main; main(['--help']); main(['help', '--all']); print(*sys.modules)"
    imported = set(run_python(code).stdout.splitlines()[-1].split())
    assert "sotbus.cli.commands" in imported
    assert imported & {f"sotbus.cli.{command.module}" for command in COMMANDS.values()} == set()


def test_every_command_is_declared_without_the_extras():
    code = f"sys.modules.update(dict.fromkeys({EXTRAS}))\nfrom sotbus.cli import commands\ncommands.whole_tree()"
    done = run_python(code)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
@pytest.mark.parametrize("command", ["send", "comm send"])
def test_a_text_has_left_ps_before_the_import(command):
    shown = send_until_the_import("print(open('/proc/self/cmdline').read(), flush=True)", command).stdout
    assert shown.rstrip("\0\n").endswith(f"\0{command.split()[0]}")


def test_the_watchdog_runs_during_the_import():
    shown = send_until_the_import("print(*(thread.name for thread in threading.enumerate()), flush=True)").stdout
    assert "watchdog" in shown.split()


def test_an_interrupt_during_the_import_exits_without_a_traceback():
    code = "signal.signal(signal.SIGINT, signal.default_int_handler)\n"
    done = run_python(code + AT_THE_IMPORT.format(action="signal.raise_signal(signal.SIGINT)"), "send", "--help")
    assert (done.returncode, done.stdout, done.stderr) == (130, "", "")
