"""``sotbus on``, through a real sshd and each login shell."""

import grp
import json
import os
import pty
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import suppress

import pytest
from sotbus_ssh.address import SshAddress
from support.logins import UNKNOWN_HOST, login, refused_login
from support.sshd import Sshd
from support.tools import require_root, require_tool

from sotbus.admin.link.memo import Memo
from sotbus.admin.link.remote_command import SshRoute, decode, ssh_line
from sotbus.cli import commands
from sotbus.errors import UsageError

pytestmark = pytest.mark.quick

SOTBUS = (sys.executable, "-m", "sotbus")

ODD = ["", "a  b\n\n", "$(id);`id`", "it's \"", "a\\", "!!", "~/x", "*", "é\udcff", "--", "--config", "-h", "--encoded"]


def require_terminals():
    """Skip unless sshd can allocate a terminal, which it must give to the group ``tty`` if the kernel has not."""
    screen, terminal = os.openpty()
    group = os.fstat(terminal).st_gid
    os.close(terminal)
    os.close(screen)
    if group != grp.getgrnam("tty").gr_gid:
        require_root("for sshd's terminals, since /dev/pts is not mounted with the group tty")


def through(shell, home, program, words):
    """Run the remote command as sshd would."""
    environ = {"HOME": str(home), "PATH": os.defpath, "SHELL": shutil.which(require_tool(shell, shell))}
    line = ssh_line(SshRoute("gpu", "gpu", "gpu", shlex.join(program)), words)[-1]
    return subprocess.run([shell, "-c", line], env=environ, input="input", capture_output=True, text=True, check=False)


@pytest.mark.parametrize("shell", ["sh", "bash", "zsh", "fish", "tcsh"])
def test_arguments_input_and_exit_status_pass_every_login_shell(shell, tmp_path):
    words = commands.parse(["on", "gpu", "send", *ODD]).command
    done = through(shell, tmp_path, ["sh", "-c", 'echo "$4"; cat; exit 68', "sh"], words)
    call, rest = done.stdout.splitlines()
    assert (decode(call).words, rest, done.returncode, done.stderr) == (["send", *ODD], "input", 68, "")


@pytest.mark.parametrize("shell", ["sh", "bash", "zsh", "fish", "tcsh"])
def test_no_shell_on_the_other_box_keeps_showing_the_call(shell, tmp_path):
    show = "import os, psutil; print([parent.cmdline() for parent in psutil.Process().parents()[:2]], os.environ)"
    done = through(shell, tmp_path, [sys.executable, "-c", show], ["ask", "bob", "secret"])
    assert "--encoded" in done.stdout
    assert not re.search(r"eyJ[\w=-]{20}", done.stdout)


@pytest.mark.parametrize(("program", "status"), [(["sh", "-c", "exit 2"], 2), (["/missing"], 127)])
def test_a_missing_or_old_sotbus_is_explained(tmp_path, program, status):
    done = through("sh", tmp_path, program, ["jobs"])
    assert (done.returncode, "sotbus on gpu is missing or too old" in done.stderr) == (status, True)


def test_arguments_that_no_shell_could_take_are_refused():
    with pytest.raises(UsageError, match="too long"):
        ssh_line(SshRoute("gpu", "gpu", "gpu"), ["x" * 100_000])


def test_only_an_own_box_is_reached(federation):
    here, gpu, unmarked, bob, eve = map(federation.site, ("ann.vm", "ann.gpu", "ann.old", "bob.lab", "eve.gpu"))
    federation.star(here, gpu)
    for other in (unmarked, bob, eve):
        here.trust(other)
    here.configure()
    Memo(ssh={"bob.lab": ["lab", ""]}).save(str(here.settings / "vm.links.json"))
    assert login(here, "gpu") == ("ann@gpu", ["jobs"])
    for box in ("lab", "bob.lab", "eve.gpu", "eve@gpu", "bob.gpu", "bob.vm", "x"):
        assert refused_login(here, box).endswith("choose one of: ann.gpu\n")
    assert "keys trust ann.old --same-user" in refused_login(here, "old")
    assert here.command("on", "vm", "--version").stdout.startswith("sotbus 0.")
    here.trust(bob, nickname="gpu")
    assert "bob.lab" in refused_login(here, "gpu")


@pytest.mark.parametrize(
    ("address", "settings", "destination"),
    [
        (None, UNKNOWN_HOST, "ann@gpu"),
        ("tcp://127.0.0.2:7710", "hostname 127.0.0.1", "ann@gpu"),
        ("tcp://127.0.0.2:7710", f"{UNKNOWN_HOST}\nproxyjump gate", "ann@gpu"),
        ("tcp://127.0.0.2:7710", UNKNOWN_HOST, "ann@127.0.0.2"),
        (str(SshAddress("cluster", "'/my env/sotbus'")), "", "cluster"),
        (str(SshAddress("ssh://a17@cluster:2222")), "", "ssh://a17@cluster:2222"),
    ],
)
def test_without_a_record_the_destination_follows_from_the_entry(federation, address, settings, destination):
    here, gpu = map(federation.site, ("ann.vm", "ann.gpu"))
    here.trust(gpu, same_user=True, address=address)
    here.configure()
    assert login(here, "ann.gpu", settings) == (destination, ["jobs"])


@pytest.mark.medium
def test_another_spoke_is_reached_through_the_hub_although_a_colleague_shares_its_host(federation):
    hub, here, gpu, bob = map(federation.site, ("ann.fs", "ann.ws1", "ann.gpu1", "bob.gpu1"))
    federation.star(hub, here, gpu)
    federation.link(here, bob)
    federation.start()
    for box in ("gpu1", "ann.gpu1"):
        assert login(here, box) == ("ann@fs", ["on", "ann.gpu1", "jobs"])
    assert login(hub, "ann.gpu1") == ("ann@gpu1", ["jobs"])
    for site in (hub, here, gpu):
        refused_login(site, "bob.gpu1")


@pytest.mark.slow
def test_a_command_runs_there_with_pipes_or_the_terminal(federation, tmp_path):
    require_terminals()
    here, gpu = map(federation.site, ("ann.vm", "ann.gpu"))
    federation.star(gpu, here)
    here.configure()
    gpu.start()
    gpu.process.until_said("READY=1")
    train = gpu.agent("train")
    Memo(ssh={"ann.gpu": ["gpu", shlex.join(SOTBUS)]}).save(str(here.settings / "vm.links.json"))
    far = {name: value for name, value in gpu.environ().items() if name.startswith(("SOT", "XDG", "HOME"))}
    with Sshd(tmp_path / "sshd", far) as sshd:
        environ = here.environ({"PATH": f"{sshd.bin}:{os.environ['PATH']}", "TERM": "xterm"})

        def on(*words, **more):
            return subprocess.run([*SOTBUS, "on", "gpu", *words], env=environ, check=False, **more)

        sent = on("human", "--json", "send", "train@gpu", "-", input=b"a\r\n~.\nb", capture_output=True)
        assert json.loads(sent.stdout)["outcome"] == "delivered"
        assert [line["msg"] for line in train.mail()] == ["a\r\n~.\nb"]
        refused = on("send", "train", "please review", input=b"patch", capture_output=True)
        assert (refused.returncode, b"would be dropped" in refused.stderr) == (1, True)
        loop = f"while read word; do {shlex.join(SOTBUS)} on gpu send --from loop train@gpu $word; done"
        subprocess.run(["sh", "-c", loop], env=environ, input=b"one\ntwo\n", check=True)
        assert [line["msg"] for line in train.mail()] == ["one", "two"]
        failed = on("jobs", "cancel", capture_output=True, text=True)
        assert (failed.returncode, failed.stdout, "too old" in failed.stderr) == (2, "", False)
        assert "run 'sotbus on gpu jobs' to list jobs" in failed.stderr

        train.send("human", "may I?")
        screen, terminal = pty.openpty()
        assert on("human", stdin=terminal, stdout=terminal, stderr=terminal).returncode == 0
        os.close(terminal)
        shown = b""
        with open(screen, "rb", buffering=0) as reader, suppress(OSError):
            while more := reader.read(4096):
                shown += more
    assert b"\x1b[1m#1 from train" in shown
    assert shown.endswith(b"run 'sotbus on gpu human reply 1 TEXT'\r\n")
