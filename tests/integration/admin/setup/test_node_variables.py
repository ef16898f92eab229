"""What Apprise can reach from the shell that set the node up, the node can too."""

import pytest
from support.push_server import SECRET
from support.setup_home import setup_home
from support.tools import require_module


@pytest.fixture
def home(tmp_path):
    require_module("apprise", "apprise")
    with setup_home(tmp_path) as made:
        made.write(made.config, 'plugins = ["filesystem", "apprise"]\n')
        made.write(made.config.with_name("notify.urls"), "json://127.0.0.1:9/topic\n").chmod(0o600)
        yield made


def holders(home):
    """The names of the files that contain the secret."""
    return [path.name for path in home.path.rglob("*") if path.is_file() and SECRET.encode() in path.read_bytes()]


@pytest.mark.quick
def test_the_node_gets_the_shells_proxy_in_private(home, push_server):
    shown = home.run("setup", "--yes", http_proxy=f"http://me:{SECRET}@{push_server.address}")
    assert ("http_proxy" in shown, SECRET in shown) == (True, False)
    home.run("notify")
    assert (len(push_server.posts), holders(home)) == (1, ["vm.setup.env"])
    home.run("setup", "--remove", "--yes")
    assert holders(home) == []


@pytest.mark.slow
def test_the_proxy_stays_until_the_user_changes_or_removes_it(home, push_server):
    proxy = f"http://me:{SECRET}@{push_server.address}"
    home.run("setup", "--yes")
    assert "lacks this shell's HTTP_PROXY" in home.run("notify", status=1, HTTP_PROXY=proxy)
    assert "restarted" in home.run("setup", "--yes", HTTP_PROXY=proxy)
    assert "up to date" in home.run("setup", "--yes")
    home.run("node", "restart")
    home.kill(*home.nodes())
    home.run("recipients")
    home.run("notify")
    assert len(push_server.posts) == 1

    home.run("node", "restart", http_proxy="")
    assert "connection refused" in home.run("notify", status=1)
    assert holders(home) == []
