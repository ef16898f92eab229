"""A command in a process of its own: Ctrl-C before it has begun and after it has ended, and its entry in ``ps``."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest
from support.paths import ROOT

pytestmark = pytest.mark.quick

INTERRUPT = "os.kill(os.getpid(), signal.SIGINT)"
RUN = "from sotbus.cli import entry\nsys.exit(entry.run())"

AT_AN_IMPORT = f"""
class Interrupting:
    def find_spec(self, name, path=None, target=None):
        if name == "sotbus.cli.main":
            {INTERRUPT}

sys.meta_path.insert(0, Interrupting())
"""


def ran(before: str, disposition: object, tmp_path: Path) -> tuple[int, str, str]:
    """``sotbus --version`` after some code."""
    code = f"import atexit, os, signal, sys\nsys.argv = ['sotbus', '--version']\n{before}\n{RUN}"
    done = subprocess.run(
        [sys.executable, "-c", code],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, disposition),  # type: ignore[arg-type]
    )
    return done.returncode, done.stdout.partition(" ")[0], done.stderr


def test_an_interrupt_during_imports_exits_without_a_traceback(tmp_path: Path) -> None:
    assert ran(AT_AN_IMPORT, signal.SIG_DFL, tmp_path) == (-signal.SIGINT, "", "")


def test_an_interrupt_before_the_package_is_imported_exits_without_a_traceback(tmp_path: Path) -> None:
    before = AT_AN_IMPORT.replace('"sotbus.cli.main"', '"sotbus"')
    before += f"sys.path.insert(0, {str(ROOT / 'bin')!r})\nimport _sotbus_command"
    assert ran(before, signal.SIG_DFL, tmp_path) == (-signal.SIGINT, "", "")


def test_an_interrupt_after_the_command_changes_no_exit_status(tmp_path: Path) -> None:
    assert ran(f"atexit.register(lambda: {INTERRUPT})", signal.SIG_DFL, tmp_path) == (0, "sotbus", "")


def test_an_interrupt_as_the_command_begins_ends_it_without_a_traceback(tmp_path: Path) -> None:
    before = f"umask = os.umask\nos.umask = lambda mode: ({INTERRUPT}, umask(mode))"
    assert ran(before, signal.SIG_DFL, tmp_path) == (130, "", "")


@pytest.mark.parametrize("when", [AT_AN_IMPORT, f"atexit.register(lambda: {INTERRUPT})"], ids=["import", "end"])
def test_an_ignored_interrupt_stays_ignored(when: str, tmp_path: Path) -> None:
    assert ran(when, signal.SIG_IGN, tmp_path) == (0, "sotbus", "")


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
@pytest.mark.parametrize("size", [0, 100_000])
@pytest.mark.parametrize(
    "command", ["ask bob", "ask --all", "send bob", "reply 01J", "human send bob", "spawn . --task"]
)
def test_other_users_cannot_read_a_text_in_ps(command: str, size: int) -> None:
    code = (
        "import sys; from sotbus.cli import main\n"
        "main._run = lambda *_, **__: print(open('/proc/self/cmdline').read(), open('/proc/self/environ').read())\n"
        "main.main()"
    )
    words = [*command.split(), "the pässword" + "!" * size, *(["--", "claude"] if "spawn" in command else [])]
    done = subprocess.run([sys.executable, "-c", code, *words], env={"KEPT": "1"}, capture_output=True, text=True)
    arguments, _, environment = done.stdout.rpartition(" ")
    assert arguments.rstrip("\0").endswith(f"main.main()\0{words[0]}"), done.stderr
    assert environment == "KEPT=1\0\n"
