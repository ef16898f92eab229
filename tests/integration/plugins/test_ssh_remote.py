"""The commands of a RemoteShell, through a real sshd and each login shell. test_ssh_clients.py tests failed logins."""

import os
import subprocess
import sys

import pytest
from sotbus_ssh.remote import RemoteShell
from support.sshd import Sshd
from support.tools import require_tool

from sotbus.api import DialError

WAIT_S = 60

WORDS = ["", "a b", "it's", '"', "$(touch ran)", "`touch ran`", "; touch ran", "!!", "\\", "*", "~", "~/x", "a\nb", "é"]

PROFILES = {
    "bash": (".bash_profile", "echo Welcome; PATH=$HOME/opt:$PATH; export SITE_CONF='a b'"),
    "tcsh": (".login", "echo Welcome; setenv PATH $HOME/opt:$PATH; setenv SITE_CONF 'a b'"),
    "zsh": (".zprofile", "echo Welcome; PATH=$HOME/opt:$PATH; export SITE_CONF='a b'"),
    "fish": (".config/fish/config.fish", "status is-login; and set -gx PATH ~/opt $PATH; and set -gx SITE_CONF 'a b'"),
}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """A server that runs ``~/shell`` as the login shell."""
    require_tool("sshd", "openssh-server")
    require_tool("ssh", "openssh-client")
    base = tmp_path_factory.mktemp("remote")
    environ = {"HOME": base / "home", "SQUEUE_FORMAT": "x", "KEPT": "yes"}
    with Sshd(base / "sshd", environ, 'ForceCommand cd && exec ./shell "$SSH_ORIGINAL_COMMAND"\n') as server:
        yield server


@pytest.fixture
def home(server, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", f"{server.bin}:{os.environ['PATH']}")
    (link := server.folder.parent / "home").unlink(missing_ok=True)
    link.symlink_to(tmp_path)
    use_shell(tmp_path, "bash")
    return tmp_path


def script(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


def use_shell(home, shell, first="printf 'a banner'; echo noise >&2"):
    path = require_tool(shell, shell)
    script(home / "shell", f'{first}\nexport SHELL={path} PATH="$HOME/bin:$PATH"; exec {path} -c "$1"')


@pytest.mark.quick
@pytest.mark.parametrize("shell", PROFILES)
def test_a_program_that_needs_the_profile_gets_its_words_unchanged(home, shell):
    use_shell(home, shell)
    name, text = PROFILES[shell]
    (home / name).parent.mkdir(parents=True, exist_ok=True)
    (home / name).write_text(text + "\n")
    script(home / "opt/tool", 'printf "%s\\0" "$SITE_CONF" "$GIVEN" "$@"')
    words = [*WORDS, os.fsdecode(b"\xff")]
    with RemoteShell("hpc").login(WAIT_S, needs="tool") as session:
        done = session.run(["tool", *words], {"GIVEN": "".join(words)}, (), WAIT_S)
    assert os.fsdecode(done.stdout).split("\0") == ["a b", "".join(words), *words, ""]
    assert not (home / "ran").exists()


@pytest.mark.parametrize(("version", "conf"), [("true", b""), ('test "$SITE_CONF"', b"a b")])
def test_the_profile_is_read_only_if_the_program_fails_without_it(home, version, conf):
    (home / ".bash_profile").write_text("export SITE_CONF='a b' PATH=$HOME/bin:$PATH")
    script(home / "bin/tool", f'printf %s "$SITE_CONF"; {version}')
    with RemoteShell("hpc").login(WAIT_S, needs="tool") as session:
        assert session.run(["tool"], {}, (), WAIT_S).stdout == conf


def test_commands_share_a_login_and_nothing_else(home, server):
    script(home / "bin/date", "echo $(($(/bin/date +%s) - 3600))")
    before, large = server.log().count("Accepted"), ["x" * 100_000] * 3
    with RemoteShell("hpc").login(WAIT_S, needs="env") as session:

        def run(*argv, environ=(), unset=()):
            done = session.run(argv, dict(environ), unset, WAIT_S)
            return done.returncode, done.stdout, done.stderr

        assert session.uid == os.getuid()
        assert session.clock_offset_s == pytest.approx(-3600, abs=10)
        assert run("sh", "-c", "printf 'out\\0'; printf 'err\\n\\n' >&2; exit 255") == (255, b"out\0", b"err\n\n")
        assert run("no-such-program")[0] == 127
        assert run("cat") == (0, b"", b"")
        assert run("printf", "%s", *large) == (0, "".join(large).encode(), b"")
        show = ("sh", "-c", 'echo "${SQUEUE_FORMAT-none} ${SQUEUE_SORT-none} $KEPT"')
        assert run(*show, environ={"SQUEUE_SORT": "i"}, unset=("SQUEUE_",))[1] == b"none i yes\n"
        assert run(*show)[1] == b"x none yes\n"
        for argv, environ in ((["a\0"], {}), (["true"], {"A;B": ""})):
            with pytest.raises(ValueError, match="null character or an invalid variable name"):
                session.run(argv, environ, (), WAIT_S)
    assert server.log().count("Accepted") == before + 1


@pytest.mark.usefixtures("home")
def test_a_timeout_ends_the_session():
    with RemoteShell("hpc").login(WAIT_S, needs="env") as session:
        with pytest.raises(subprocess.TimeoutExpired):
            session.run(["sh", "-c", "while echo; do sleep 0.1; done"], {}, (), 0.1)
        with pytest.raises(DialError, match="the ssh connection to hpc ended"):
            session.run(["true"], {}, (), WAIT_S)


@pytest.mark.parametrize(
    ("first", "timeout_s", "text", "waits"),
    [
        ("echo 'Login request denied.' >&2; exit 1", WAIT_S, r"\(exit status 1\): Login request denied", True),
        ("exec cat 3>&1 >/dev/null", 0.5, "timed out|did not answer in time", False),
    ],
)
def test_a_shell_that_does_not_start_is_explained(home, first, timeout_s, text, waits):
    use_shell(home, "bash", first)
    with pytest.raises(DialError, match=text) as raised, RemoteShell("hpc").login(timeout_s):
        pass
    assert (bool(raised.value.hint), bool(raised.value.retry_s)) == (waits, waits)


def test_commands_can_import_it_without_trio():
    subprocess.run(
        [sys.executable, "-c", "import sys, sotbus_ssh.remote; assert 'trio' not in sys.modules"], check=True
    )
