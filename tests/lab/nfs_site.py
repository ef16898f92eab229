"""A lab as its users see it: a file server, NFS clients and boxes with their own disks, each with a real sshd.

    with Site({"fs": "server", "ws1": "nfs4", "old": "nfs3", "gpu": "disk"}) as site:
        site.shell("ws1").run("sotbus link fs --yes")

The users are those of `netns.ssh_boxes`, and so is their `Shell`, except that the host cannot read their files.
"""

import compileall
import contextlib
import os
import subprocess
import sys
import tempfile
import threading
import uuid
from pathlib import Path

from lab import in_box_site, server
from lab.box import Box
from lab.lab import Lab
from lab.machine import ROOT, LabError, tool
from netns.ssh_boxes import SSH_CONFIG, SSHD_CONFIG, USERS, Shell, etc_files

HOMES = {
    "server": in_box_site.EXPORTED_HOMES,
    "server-bind": "/home",
    "nfs4": "/home",
    "nfs3": "/home",
    "disk": "/home",
}
"""The kinds of box, and the path of the homes there. A site has one file server, which may bind them to ``/home``."""

SEVEN_BOXES = {
    "fs": "server",
    "ws1": "nfs4",
    "ws2": "nfs4",
    "ws3": "nfs4",
    "old": "nfs3",
    "gpu1": "disk",
    "gpu2": "disk",
}


class GuestProcess:
    """A command in the guest, with the binary pipes of a `subprocess.Popen`."""

    def __init__(self, job):
        self.job = job
        (their_input, stdin), (stdout, their_output) = os.pipe(), os.pipe()
        self.stdin, self.stdout = os.fdopen(stdin, "wb"), os.fdopen(stdout, "rb")
        threading.Thread(target=self._copy_input, args=[their_input], daemon=True).start()
        threading.Thread(target=self._copy_output, args=[their_output], daemon=True).start()

    def _copy_input(self, fd):
        with os.fdopen(fd, encoding="utf-8", newline="") as lines, contextlib.suppress(LabError):
            for line in lines:
                self.job.send(line)
            self.job.close_input()

    def _copy_output(self, fd):
        with contextlib.suppress(BrokenPipeError), os.fdopen(fd, "wb") as pipe:
            offset = 0
            while data := self.job.output_after(offset):
                offset += pipe.write(data)
                pipe.flush()

    def wait(self, timeout):
        return self.job.wait(timeout)

    def communicate(self, timeout):
        self.stdin.close()
        self.wait(timeout)
        with self.stdout:
            return self.stdout.read(), None


class SiteBox(Box):
    def __init__(self, name, kind, address):
        super().__init__(name, uuid.uuid4().hex)
        self.kind, self.address, self.homes = kind, address, Path(HOMES[kind])
        self.is_server = kind.startswith("server")

    def popen(self, user, *words):
        """Start a command as a user."""
        home = self.homes / user
        environ = {"HOME": str(home), "USER": user, "PATH": f"{home}/.local/bin:/usr/bin:/bin", "LANG": "C.UTF-8"}
        argv = [str(word) for word in words]
        return GuestProcess(self.start(in_box_site.become, uid=USERS[user], argv=argv, environ=environ))


class Site(Lab):
    """Boxes by name and kind (`HOMES`), on one switch. Every user can log in everywhere with one key.

    :param venv: the environment whose ``sotbus`` the users have installed.
    :param keep: other folders of the host that the users need, if they lie below ``/tmp``, ``/root`` or ``/home``.
    :param nodes: the number of nodes to provide memory for; by default one on each box.
    """

    preload = ("lab.in_box_site",)

    def __init__(self, kinds, *, options="hard", venv=sys.prefix, keep=(), nodes=None):
        super().__init__(list(kinds), options=options, memory_mib=512 + 256 * (nodes or len(kinds)))
        (self.file_server,) = (name for name, kind in kinds.items() if kind.startswith("server"))
        self.addresses[self.file_server] = server.SERVER_ADDRESS
        self.boxes = {name: SiteBox(name, kind, self.addresses[name]) for name, kind in kinds.items()}
        self._command = f"{venv}/bin/sotbus"
        self._keep = sorted({str(path) for path in (ROOT, sys.prefix, sys.base_prefix, venv, *keep)} - {"/usr"})
        self._shells = []
        with tempfile.TemporaryDirectory() as folder:
            subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", f"{folder}/key"], check=True)
            self._key, self._public_key = Path(folder, "key").read_text(), Path(folder, "key.pub").read_text()

    def shell(self, name, user="ann"):
        """Open a new shell, which ends when its box is powered off."""
        self._shells.append(shell := Shell(self.boxes[name], user))
        shell.timeout_s = 600
        return shell

    def power_off(self, name):
        """Cut a box's power. Without the file server, every use of a client's home hangs."""
        if name == self.file_server:
            self.server.call(server.set_address, present=False)
            self.stop_server()
        else:
            self.server.call(server.remove_link, box=name)
        self.boxes[name].end()

    def power_on(self, name):
        if name == self.file_server:
            self.server.call(server.set_address, present=True)
            self.start_server()
        self._make(name)
        self.boxes[name].wait_until_up()
        self._install(self.boxes[name])

    def reboot(self, name):
        self.power_off(name)
        self.power_on(name)

    def wipe(self, name):
        """Give a box that is powered off a new machine ID and an empty local disk. The exported homes stay."""
        self.server.call(in_box_site.wipe, name=name)
        self.boxes[name].machine_id = uuid.uuid4().hex

    def boot(self, timeout_s=120):
        for folder in ("sotbus", "plugins"):  # the guest cannot write the cache
            compileall.compile_dir(ROOT / folder, quiet=1)
        super().boot(timeout_s)
        with contextlib.ExitStack() as on_error:
            on_error.callback(self.stop)
            self.server.call("os.mkdir(path)", path=in_box_site.EXPORTED_HOMES)
            for box in sorted(self.boxes.values(), key=lambda box: not box.is_server):
                self._install(box)
            on_error.pop_all()

    def stop(self):
        super().stop()
        while self._shells:
            self._shells.pop().close()

    def _make(self, name):
        box = self.boxes[name]
        if box.is_server:
            box.make(self._machine, "login")
        else:
            box.make(self._machine, "cabled", address=box.address)

    def _install(self, box):
        where = {"home": box.kind, "address": box.address, "server": self.file_server, "options": self.options}
        box.call(in_box_site.mount_folders, name=box.name, keep=self._keep, **where)
        hosts = "".join(f"{address} {name}\n" for name, address in self.addresses.items())
        files = {f"/etc/{name}": text for name, text in etc_files(box.homes, hosts).items()}
        sshd = {"/run/box/sshd_config": SSHD_CONFIG, "/run/box/host_key": self._key}
        box.call(in_box_site.write_files, files=files | sshd)
        if not box.kind.startswith("nfs"):
            ssh = {".ssh/config": SSH_CONFIG, ".ssh/id_ed25519": self._key, ".ssh/authorized_keys": self._public_key}
            for user, uid in USERS.items():
                box.call(in_box_site.make_home, home=str(box.homes / user), uid=uid, files=ssh, command=self._command)
        box.call(in_box_site.start_sshd, program=tool("sshd"))
