"""A Python that starts only with ``LD_LIBRARY_PATH``, as one from ``module load``, used by callers that lack it."""

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from support.agent_program import install_program
from support.scripts import SOTBUS_MAIN, python_script
from support.setup_home import SYSTEMCTL, UNIT, setup_home
from support.world import until

from sotbus.machine import installation, ssh_command

LIBRARIES = "/modules/it's $(a) python/lib"

PYTHON = f"""\
#!/bin/bash
case :$LD_LIBRARY_PATH: in *:{shlex.quote(LIBRARIES)}:*) exec -a "$0" {shlex.quote(sys.executable)} "$@" ;; esac
echo "error while loading shared libraries: libpython3.so" >&2
exit 127
"""


@pytest.fixture
def home(tmp_path):
    """A home whose ``~/.local/bin/sotbus`` is a link into a virtual environment of that Python, as pipx makes it."""
    venv = tmp_path / "venv"
    (venv / "bin").mkdir(parents=True)
    for name in ("lib", "pyvenv.cfg"):
        (venv / name).symlink_to(Path(sys.prefix, name))
    for name, text in (("python", PYTHON), ("sotbus", python_script(SOTBUS_MAIN, python=venv / "bin/python"))):
        (venv / "bin" / name).write_text(text)
        (venv / "bin" / name).chmod(0o755)
    with setup_home(tmp_path) as home:
        (home.path / ".local/bin").mkdir(parents=True)
        (home.path / ".local/bin/sotbus").symlink_to(venv / "bin/sotbus")
        install_program(home.bin, "claude")
        home.environ["PATH"] += f":{os.defpath}"
        yield home


def run(home, *command, status=0, **environ):
    done = subprocess.run(
        command, env=home.environ | environ, cwd=home.path, input="", capture_output=True, text=True, check=False
    )
    assert done.returncode == status, done
    return done.stdout + done.stderr


def with_module(home, *words):
    return run(home, home.path / ".local/bin/sotbus", *words, LD_LIBRARY_PATH=LIBRARIES)


@pytest.mark.slow
def test_everything_that_setup_installs_starts_without_the_variable(home):
    run(home, home.path / ".local/bin/sotbus", "--version", status=127)
    assert "the LD_LIBRARY_PATH that this Python needs" in with_module(home, "setup", "--yes")
    launcher = home.path / installation.LAUNCHERS / "sotbus"
    with_module(home, "node", "stop")
    home.record.with_suffix(".stopped").unlink()

    plugin = home.path / ".local/share/sotbus/plugins/claude"
    hooks = json.loads(next(plugin.rglob("hooks.json")).read_text())["hooks"]
    start = next(hook["command"] for hook in hooks["SessionStart"][0]["hooks"] if "hook start" in hook["command"])
    assert " on sotbus, a message bus" in run(home, "sh", "-c", f"echo '{{}}' | {start}")
    assert len(home.nodes()) == 1
    server = json.loads(next(plugin.rglob(".mcp.json")).read_text())["mcpServers"]["sotbus"]
    run(home, server["command"], *server["args"])
    assert "sotbus.sock" in run(home, home.path / ".local/bin/sotd", "session-socket-path", "x")
    assert "links     none" in run(home, "sh", "-c", ssh_command.join(ssh_command.sotbus_words(["node"])))

    for name, own in (("unset", {}), ("/mine", {"LD_LIBRARY_PATH": "/mine"})):
        report = 'echo "path: ${LD_LIBRARY_PATH-unset}$SOTBUS_LIBRARY_PATH."'
        run(home, launcher, "run", "--to", "human", "--name", "job", "--", "sh", "-c", report, **own)
        until(lambda name=name: f"path: {name}." in run(home, launcher, "human"))

    run(home, launcher, "doctor", LD_LIBRARY_PATH="/mine")
    assert "up to date (pid" in run(home, launcher, "setup", "--yes")
    with_module(home, "setup", "--remove", "--yes")
    assert not launcher.parent.exists()


def test_the_unit_runs_the_launcher(home):
    unit, launcher = home.path / UNIT, home.path / installation.LAUNCHERS / "sotbus"
    home.write("bin/systemctl", SYSTEMCTL).chmod(0o755)
    home.environ |= {"UNITS": shlex.quote(str(unit.parent)), "COMMAND": str(launcher.with_name("sotbus-python"))}
    with_module(home, "setup", "--yes")
    assert f'/{installation.LAUNCHERS}/sotbus" serve\n' in unit.read_text()


@pytest.mark.quick
def test_an_ssh_command_gets_the_variable_from_the_login_profile_before_setup(home):
    home.write(".profile", f"export LD_LIBRARY_PATH={shlex.quote(LIBRARIES)}")
    assert "sotbus" in run(home, "sh", "-c", ssh_command.join(ssh_command.sotbus_words(["--version"])))


@pytest.mark.slow
def test_a_python_that_does_not_need_the_variable_gets_no_launcher(home):
    home.run("hooks", "install", "claude", "--yes", LD_LIBRARY_PATH="/usr/local/cuda/lib64")
    assert not (home.path / installation.LAUNCHERS).exists()
    with_module(home, "hooks", "install", "claude", "--yes")
    run(home, home.path / installation.LAUNCHERS / "sotbus", "hooks", "status", "claude")
