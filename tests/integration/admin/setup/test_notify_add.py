"""``sotbus notify --add`` and ``--remove``, with real nodes and a mock service."""

import json
import os
import pty
import select
import shlex
import subprocess
import sys
import tempfile
from contextlib import contextmanager

import pytest
from support.push_server import SECRET
from support.setup_home import setup_home
from support.sshd import Sshd
from support.tools import require_module
from support.world import WAIT_S, until

from sotbus.admin.link.memo import Memo

SOTBUS = (sys.executable, "-m", "sotbus")


@pytest.fixture
def home(tmp_path):
    require_module("apprise", "apprise")
    with setup_home(tmp_path) as made:
        made.urls = made.config.with_name("notify.urls")
        yield made


def notify(home, option, text="", **more):
    with tempfile.TemporaryFile() as stdin:
        stdin.write(os.fsencode(text))
        stdin.seek(0)
        shown = home.run("notify", option, stdin=stdin, **more)
    assert SECRET not in shown
    return shown


def settings(home):
    return {path.name: path.read_bytes() for path in home.config.parent.glob("*")}


def test_one_command_makes_the_running_node_notify_and_one_undoes_it(home, push_server):
    assert "notify --add" in home.run("setup", "--yes").splitlines()[-1]
    before, nodes = settings(home), home.nodes()
    notify(home, "--add", f"\ufeff  {push_server.ntfy} \r\n\r\n")
    assert (home.urls.read_text(), home.urls.stat().st_mode & 0o777) == (f"{push_server.ntfy}\n", 0o600)
    assert len(push_server.posts) == 1
    home.run("notify")
    assert len(push_server.posts) == 2
    notify(home, "--remove")
    assert "notify --add" in home.run("notify", status=1)
    assert (home.config.read_bytes(), home.nodes()) == (before[home.config.name], nodes)
    assert not any(path.is_file() and SECRET.encode() in path.read_bytes() for path in home.path.rglob("*"))


@pytest.mark.slow
def test_a_bad_url_or_a_failed_test_changes_nothing(home, push_server):
    url, push_server.status = push_server.ntfy, 403
    for text in ("", SECRET, f"{url}\0", f"{url}\udcff", f"{url}\n{url}2", url * 1000, f"nonsense://{SECRET}"):
        assert "nothing was changed" in notify(home, "--add", text, status=1)
    for words in (["--add", url], [f"--add={url}"], ["--all-boxes"]):
        assert SECRET not in home.run("notify", *words, status=2)
    assert "403" in notify(home, "--add", url, status=1)
    assert (settings(home), len(push_server.posts)) == ({}, 1)


@pytest.mark.slow
def test_a_setup_by_hand_is_extended_and_removed(home, push_server):
    other = f"json://{push_server.address}/other"
    urls = home.write("urls", f"# mine\n{other}")
    urls.chmod(0o644)
    home.write(home.config, 'plugins = ["filesystem", "apprise"]\n[plugin.apprise]\nurls_file = "~/urls"\n')
    for _ in range(2):
        assert "until a node runs" in notify(home, "--add", push_server.ntfy)
    assert "2 URLs" in notify(home, "--remove", status=1)
    assert (urls.read_text(), urls.stat().st_mode & 0o777) == (f"# mine\n{other}\n{push_server.ntfy}\n", 0o600)
    for _ in range(2):
        notify(home, "--remove", push_server.ntfy)
    assert (urls.read_text(), "apprise" in home.config.read_text()) == (f"# mine\n{other}\n", True)
    notify(home, "--remove")
    assert (urls.read_text(), home.config.read_text()) == ("# mine\n", 'plugins = ["filesystem"]\n')


@pytest.mark.slow
def test_the_shells_proxy_reaches_the_node_and_is_kept(home, push_server):
    home.run("setup", "--yes")
    assert "Restarted" in notify(home, "--add", "json://127.0.0.1:9/x", http_proxy=f"http://{push_server.address}")
    assert "Restarted" not in notify(home, "--add", "json://127.0.0.1:9/x")
    home.run("notify")
    assert len(push_server.posts) == 3
    assert "notify --add" not in home.run("setup", "--yes")


@pytest.mark.slow
def test_the_node_of_a_host_with_the_same_home_follows_by_itself(home, push_server):
    os.mkdir(runtime := f"{home.environ['XDG_RUNTIME_DIR']}/2", 0o700)
    state = home.path / "state2"
    sibling = {"SOT_SELF_HOST": "vm2", "XDG_RUNTIME_DIR": runtime, "XDG_STATE_HOME": str(state)}
    sibling["SOT_COMM_HOME"] = str(home.path / "comm2")
    home.run("setup", "--yes", **sibling)
    assert ".vm2" in notify(home, "--add", push_server.ntfy)
    until(lambda: any("notifiers changed" in log.read_text() for log in state.rglob("*.log")))
    home.run("send", "--from", "night", "human", "done", **sibling)
    until(lambda: any("night" in post["message"] for post in push_server.posts))
    notify(home, "--remove")
    checks = json.loads(home.run("doctor", "--json", status=None, **sibling))
    assert [check["status"] for check in checks if check["name"] == "notifications"] == ["ok"]


@contextmanager
def on_terminal(environ, *words):
    """Run a command on a terminal. Yield a function that waits for a question and types the answer."""
    screen, terminal = pty.openpty()
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), terminal)
    shown = bytearray()

    def answer(question, text):
        while question.encode() not in shown:
            assert select.select([screen], [], [], WAIT_S)[0], shown
            shown.extend(os.read(screen, 4096))
        os.write(screen, f"{text}\n".encode())

    with subprocess.Popen([*SOTBUS, *words], env=environ, start_new_session=True, **streams) as process:
        try:
            yield answer
            assert (process.wait(WAIT_S), SECRET.encode() in shown) == (0, False)
        finally:
            process.kill()
            os.close(screen)
            os.close(terminal)


@pytest.mark.slow
def test_linked_boxes_are_changed_only_on_request_and_each_by_itself(federation, push_server, tmp_path):
    require_module("apprise", "apprise")
    here, desk, gpu = map(federation.site, ("ann.vm", "ann.desk", "ann.gpu"))
    federation.star(here, desk, gpu)
    here.configure()
    gpu.configure()
    ways = {"ann.gpu": ["gpu", shlex.join(SOTBUS)], "ann.desk": ["gpu", "/missing/sotbus"]}
    Memo(ssh=ways).save(str(here.settings / "vm.links.json"))
    far = {name: value for name, value in gpu.environ().items() if name.startswith(("SOT", "XDG", "HOME"))}
    with Sshd(tmp_path / "sshd", far | {"no_proxy": "127.0.0.1"}) as sshd:
        environ = here.environ({"PATH": f"{sshd.bin}:{os.environ['PATH']}", "no_proxy": "*"})

        def run(*words, text=""):
            line = [*SOTBUS, "notify", *words]
            return subprocess.run(line, env=environ, input=text, capture_output=True, text=True, check=False)

        def stored():
            return [(site.settings / "notify.urls").exists() for site in (here, gpu)]

        with on_terminal(environ, "notify", "--add") as answer:
            answer("(hidden)", push_server.ntfy)
            answer("[y/N]", "")
        with on_terminal(environ, "notify", "--add") as answer:
            answer("Enter for the stored one (hidden)", "")
            answer("[y/N]", "n")
        assert (stored(), len(push_server.posts)) == ([True, False], 2)
        done = run("--add", "--all-boxes", text=push_server.ntfy)
        assert (done.returncode, "FAILED: ann.desk" in done.stderr, stored()) == (1, True, [True, True]), done
        assert "ann.gpu: Sent a test, and stored" in done.stdout
        assert "ann.gpu" in push_server.posts[-1]["title"]
        assert (run("--remove").returncode, stored()) == (0, [False, True])
        boxes = json.loads(run("--remove", "--all-boxes", "--json").stdout)["boxes"]
        assert (boxes["ann.gpu"].get("changed"), "error" in boxes["ann.desk"]) == (True, True), str(boxes)
        assert stored() == [False, False]
