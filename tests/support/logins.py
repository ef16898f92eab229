"""``sotbus on`` with a real sshd, or with a stand-in for ssh that prints its arguments and connects nowhere."""

import os
import re
import shlex
import sys
from contextlib import contextmanager

from sotbus.admin.link.memo import Memo
from sotbus.admin.link.remote_command import decode
from support.agents import OWN
from support.sshd import Sshd
from support.terminal import Terminal
from support.tools import require_tool

UNKNOWN_HOST = "hostname a..b"
"""A setting of ssh whose lookup fails without a name server."""

SSH = """#!/bin/sh
if [ "$2" = -G ]; then echo "$TEST_SSH_SETTINGS"; else printf '%s\\n' "$@"; fi
"""


def _run(site, box, settings):
    ssh = site.base / "stand-ins" / "ssh"
    ssh.parent.mkdir(exist_ok=True)
    ssh.write_text(SSH)
    ssh.chmod(0o755)
    return site.command("on", box, "jobs", env={"PATH": f"{ssh.parent}:{os.defpath}", "TEST_SSH_SETTINGS": settings})


def login(site, box, settings=""):
    """Return the destination and the remote words of ``sotbus on BOX jobs``, if ``ssh -G`` prints ``settings``."""
    done = _run(site, box, settings)
    assert done.returncode == 0, done.stderr
    *_, destination, remote = done.stdout.splitlines()
    (call,) = re.findall(r"eyJ[\w=-]+", remote)
    return destination, decode(call).words


def refused_login(site, box):
    """Return the error of ``sotbus on BOX jobs``, which must fail without running ssh."""
    done = _run(site, box, "")
    assert (done.returncode, done.stdout) == (1, "")
    return done.stderr


@contextmanager
def terminal_with_ssh(here, gpu, tmp_path):
    """Open a terminal on ``here``, from which ``sotbus on gpu`` works."""
    require_tool("sshd", "openssh-server")
    Memo(ssh={gpu.name: ["gpu", shlex.join(OWN)]}).save(str(here.settings / f"{here.host}.links.json"))
    environ = {name: value for name, value in gpu.environ().items() if name.startswith(("HOME", "SOT", "XDG", "TEST"))}
    environ |= {"PYTHONPATH": ":".join(sys.path), "TMUX_TMPDIR": str(gpu.runtime)}
    with Sshd(tmp_path / "sshd", environ) as sshd, Terminal(here) as terminal:
        terminal.type(f"PATH={shlex.quote(str(sshd.bin))}:$PATH")
        yield terminal
