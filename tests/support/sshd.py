"""A real sshd on the loopback interface, and an ``ssh`` command that logs in to it as the current user."""

import os
import shlex
import shutil
import socket
import subprocess
import time
from pathlib import Path

SERVER = """
ListenAddress 127.0.0.1:{port}
HostKey {folder}/host_key
AuthorizedKeysFile {folder}/key.pub
PidFile none
UsePAM no
StrictModes no
PermitUserRC no
AllowTcpForwarding no
PasswordAuthentication no
KexAlgorithms curve25519-sha256
SetEnv {environ}
"""

CLIENT = """
Host *
  HostName 127.0.0.1
  Port {port}
  IdentityFile {folder}/key
  IdentitiesOnly yes
  UserKnownHostsFile {folder}/known_hosts
  StrictHostKeyChecking yes
"""


class Sshd:
    """The server. With ``bin`` first on the PATH, every ssh destination leads to it.

    :param environ: the environment of the commands that it runs. Include HOME, or the shell reads the real profile.
    :param config: lines that override the server's config.
    """

    def __init__(self, folder, environ, config=""):
        self.folder, self.bin = Path(folder), Path(folder) / "bin"
        self.bin.mkdir(parents=True)
        for name in ("key", "host_key"):
            subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.folder / name], check=True)
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port = free.getsockname()[1]
        given = " ".join(f'"{name}={value}"' for name, value in environ.items())
        config += SERVER.format(port=self.port, folder=self.folder, environ=given)
        (self.folder / "sshd_config").write_text(config)
        (self.folder / "config").write_text(CLIENT.format(port=self.port, folder=self.folder))
        host_key = (self.folder / "host_key.pub").read_text()
        (self.folder / "known_hosts").write_text(f"[127.0.0.1]:{self.port} {host_key}")
        ssh = shlex.join([shutil.which("ssh", path=os.defpath), "-F", str(self.folder / "config")])
        (self.bin / "ssh").write_text(f'#!/bin/sh\nexec {ssh} "$@"\n')
        (self.bin / "ssh").chmod(0o755)
        if os.geteuid() == 0:
            os.makedirs("/run/sshd", exist_ok=True)
        program = shutil.which("sshd", path=f"{os.environ['PATH']}:/usr/sbin")
        self.process = subprocess.Popen([program, "-D", "-f", self.folder / "sshd_config", "-E", self.folder / "log"])
        while "Server listening" not in self.log():
            assert self.process.poll() is None, self.log()
            time.sleep(0.01)

    def log(self):
        path = self.folder / "log"
        return path.read_text() if path.exists() else ""

    def close(self):
        """Stop listening. Each login ends with its client."""
        self.process.kill()
        self.process.wait()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()
