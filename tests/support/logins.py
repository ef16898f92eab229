"""``sotbus on`` with a stand-in for ssh, which prints its arguments and connects nowhere."""

import os
import re

from sotbus.link.remote_command import decode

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
