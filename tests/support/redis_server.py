"""A private Redis server on loopback, with the access rules of docs/write-a-plugin.md."""

import re
import socket
import subprocess
from contextlib import contextmanager

from support.paths import ROOT
from support.tools import require_tool


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return probe.getsockname()[1]


@contextmanager
def redis_server(folder, nodes):
    """Yield the port of a server on which each of these nodes has the password ``secret``."""
    program, port = require_tool("redis-server", "redis-server"), free_port()
    rule = re.search(r"user ann\.desk on .*", (ROOT / "docs/write-a-plugin.md").read_text())[0]
    users = [rule.replace("ann.desk", node).replace("PASSWORD", "secret") for node in nodes]
    config = folder / "redis.conf"
    config.write_text("\n".join(["bind 127.0.0.1", f"port {port}", 'save ""', "user default off", *users]))
    with subprocess.Popen([program, config], cwd=folder, stdout=subprocess.PIPE) as server:
        try:
            assert any(b"Ready to accept" in line for line in server.stdout)
            yield port
        finally:
            server.kill()
