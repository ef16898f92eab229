"""``sotbus notify --add`` in a login pool."""

import sys

import pytest
from netns.boxes import wait_until

pytestmark = pytest.mark.lab

PROXY = """
from http.server import *
class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers['Content-Length']))
        self.send_response(200)
        self.end_headers()
HTTPServer(('', 3128), Handler).serve_forever()
"""


def test_every_host_notifies_through_the_proxy_of_the_guest_that_added_the_url(network):
    hosts = first, guest, late = [network.shell(name, nfs_home=True) for name in ("gpu", "node1", "desk")]
    first.run(f'{sys.executable} -c "{PROXY}" >/dev/null 2>&1 &')
    first.run("sotbus setup --yes --pool gpu,node1,desk")
    wait_until(lambda: 3128 in first.box.open_ports(), "the proxy")
    assert "ann.gpu" in guest.run("echo json://127.0.0.1:9/x | http_proxy=http://gpu:3128 sotbus notify --add")
    assert "notify --add" not in late.run("sotbus setup --yes")
    for shell in hosts:
        assert "sent through apprise" in shell.run("sotbus notify")
    late.run("sotbus notify --remove </dev/null")
    for shell in hosts:
        assert "not configured" in shell.run("sotbus notify", 1)
