"""Commands of sotbus send through the stand-in for sot-comm's daemon, on their own box or at $SOT_RELAY_ENDPOINT."""

import socket
from contextlib import ExitStack

import pytest
from support import sot07
from support.bus.bus import enter
from support.world import MACHINE, until

from sotbus.agents.mcp.tools import ToolCall
from sotbus.errors import SotbusError
from sotbus.folder.registry.handles import for_sender, is_handle
from sotbus.sync import open_bus


class Lab:
    """The box vm with the session ``a`` and a ``sotd``, and a sot-comm box with the session ``far``, linked to it."""

    def __init__(self, nodes, stack, route):
        self.nodes = nodes
        (nodes.base / ".sot-comm").symlink_to(nodes.home)  # the stand-in is a thread, without its own SOT_COMM_HOME
        self.far = self.box("box2")
        self.sotd = stack.enter_context(sot07.Daemon(self.box("hub") if route == "relay" else nodes.environ()))
        self.env = {
            "relay": {"SOT_RELAY_ENDPOINT": f"unix:{self.sotd.path}"},
            "row": {"SOT_SOCKET": self.sotd.path},
        }.get(route, {})
        self.far_sotd = stack.enter_context(sot07.Daemon(self.far, link=f"unix:{self.sotd.path}"))
        until(lambda: self.sotd.links)
        assert sot07.comm(self.far, nodes.project("far"), "join", "--name", "far").status == 0
        nodes.join("a")

    def box(self, host):
        (home := self.nodes.runtime / host).mkdir(0o700)
        return {"HOME": str(home), "XDG_RUNTIME_DIR": str(home), "SOT_SELF_HOST": host, "TEST_MACHINE_ID": MACHINE}

    def run(self, *words, **env):
        return self.nodes.sotbus("a", *words, env=self.env | env)

    def mail(self):
        """Return the new mail of ``far``, as its own client shows it, without the times."""
        shown = sot07.comm(self.far, self.nodes.project("far"), "poll").out.splitlines()
        return [line.partition("] ")[2] for line in shown if line.startswith("[")]


@pytest.fixture
def lab(nodes, request):
    with ExitStack() as stack:
        yield Lab(nodes, stack, getattr(request, "param", "local"))


each_route = pytest.mark.parametrize("lab", ["local", "relay", "row"], indirect=True)


def failure(sent):
    assert (sent.returncode, sent.stdout) == (1, "")
    return sent.stderr


@each_route
def test_plain_mail_goes_there_with_or_without_a_node(lab):
    assert lab.run("comm", "send", "@far", "alone").stdout == "filed -> @far\n"
    lab.nodes.serve()
    assert lab.run("send", "@far", "served").stdout == "filed -> @far\n"
    assert lab.run("send", "--from", "ci", "@far", "green").stdout == "filed -> @far\n"
    script = for_sender(f"ci · anon@{lab.nodes.state()['node']}")
    assert lab.mail() == ["[a:daemon] alone", "[a:daemon] served", f"[{script}:daemon] green"]
    assert failure(lab.run("send", "@nobody", "x")).startswith("FAILED -> @nobody: no box knows that handle: nobody\n")

    for words in (("send", "--id", "m1"), ("send", "--from", "ci", "--quiet"), ("send", "--key", "k"), ("ask",)):
        refused = lab.run(*words, "@far", "x")
        assert refused.returncode == 1
        assert "takes only plain mail, as from 'sotbus send @far TEXT'" in refused.stderr
    assert lab.mail() == []


@pytest.mark.quick
def test_the_library_and_the_mcp_tool_take_the_same_route(lab, monkeypatch):
    lab.nodes.serve()
    enter(lab.nodes, monkeypatch)
    with open_bus("program") as bus:
        bus.send("@far", "one")
        bus.send("@far", "two")
    client = lab.nodes.client("a")
    client.environ = {**client.environ, "XDG_RUNTIME_DIR": str(lab.nodes.runtime)}
    assert ToolCall(client, {"to": "@far", "text": "three"}).send().outcome == "delivered"
    assert lab.mail() == ["[program:daemon] one", "[program:daemon] two", "[a:daemon] three"]


@each_route
def test_a_program_with_another_comm_folder_does_not_use_the_daemon(lab, monkeypatch):
    enter(lab.nodes, monkeypatch)
    for name, value in lab.env.items():
        monkeypatch.setenv(name, value)
    with open_bus("test", comm_home=str(lab.nodes.base / "scratch")) as bus, pytest.raises(SotbusError):
        bus.send("@far", "fire")
    with open_bus("program", comm_home=str(lab.nodes.home)) as bus:
        bus.send("@far", "meant")
    assert lab.mail() == ["[program:daemon] meant"]


@each_route
def test_a_refused_hello_gives_the_daemons_words_and_a_certain_outcome(lab):
    lab.sotd.accounts["vm"] = {"uid:900001"}
    for options in ((), ("--from", "ci")):
        assert failure(lab.run("send", *options, "@far", "x")) == (
            "FAILED -> @far: hello refused: two OS accounts have used the host name vm\nhint: nothing was sent\n"
        )
    assert lab.mail() == []


def test_a_daemon_that_ends_before_it_answers_leaves_the_outcome_unknown(lab):
    def end(_request):
        raise OSError

    lab.sotd.before_answer = end
    assert "the outcome is unknown" in failure(lab.run("send", "@far", "once"))
    assert lab.mail() == ["[a:daemon] once"]


def test_a_box_that_does_not_answer_the_daemon_leaves_the_outcome_unknown(lab):
    def end(_request):
        raise OSError

    lab.far_sotd.before_answer, lab.sotd.folder.lock_wait_s = end, 0
    sent = lab.run("send", "--json", "@far", "once")
    assert (sent.returncode, '"outcome_unknown":true' in sent.stdout.replace(" ", "")) == (1, True)
    assert lab.mail() == ["[a:daemon] once"]


@pytest.mark.parametrize("role", ["hub", "linked"])
def test_a_box_with_sotbus_links_does_not_use_it(lab, role):
    (folder := lab.nodes.config / "sotbus").mkdir(parents=True)
    (folder / "vm.peers.toml").write_text(f'[peers."u.gpu"]\nrole = "{role}"\npublic_key = "{"0" * 40}"\n')
    assert "the node is not running" in failure(lab.run("send", "@far", "x"))
    lab.nodes.serve()
    assert "u.gpu" in failure(lab.run("send", "@far", "x"))
    assert lab.mail() == []


@each_route
def test_a_hub_of_sot_comm_boxes_does_not_use_it(lab):
    lab.nodes.serve()
    with sot07.Daemon(lab.box("box3"), link=f"unix:{lab.nodes.socket}") as linked:
        until(linked.linked.is_set)
        assert "no box knows that handle" in failure(lab.run("send", "@far", "x"))
    assert lab.mail() == []


def test_the_node_passes_no_mail_of_other_boxes_to_it(lab):
    lab.nodes.serve()
    with lab.nodes.wire() as wire:
        assert wire.greet().ask("comm.file", {"from": "b", "to": "far", "text": "x"})["code"] == "not_here"
    assert lab.mail() == []


def test_a_guest_that_cannot_append_hands_listed_mail_to_the_relay(nodes):
    nodes.join("a", "b")
    with sot07.Daemon(nodes.environ()) as hub:
        nodes.refuse_appends()
        env = {"SOT_RELAY_ENDPOINT": f"unix:{hub.path}"}
        assert nodes.sotbus("a", "send", "@b", "alone", env=env).returncode == 0
        nodes.serve(env=env)
        assert nodes.sotbus("a", "send", "@b", "served", env=env).returncode == 0
    assert [line["msg"] for line in nodes.lines("b")] == ["alone", "served"]


def test_a_socket_in_an_open_or_linked_folder_is_not_used(lab):
    folder = lab.nodes.runtime / "sot" / "sessions"
    folder.chmod(0o755)
    assert "sotd was not asked: the socket folder" in failure(lab.run("send", "@far", "x"))
    folder.chmod(0o700)
    folder.symlink_to(folder.rename(folder.with_name("real")))
    assert "is a symbolic link" in failure(lab.run("send", "@far", "x"))
    assert lab.mail() == []


def test_a_daemon_that_is_gone_is_named(nodes):
    nodes.join("a")
    (folder := nodes.runtime / "sot" / "sessions").mkdir(0o700, parents=True)
    with socket.socket(socket.AF_UNIX) as left:
        left.bind(str(folder / "sot.sock"))
    assert "no box knows that handle: far (this box's sotd was not asked" in failure(
        nodes.sotbus("a", "send", "@far", "x")
    )
    named = failure(nodes.sotbus("a", "send", "@far", "x", env={"SOT_RELAY_ENDPOINT": f"unix:{folder}/sot.sock"}))
    assert named.endswith("; nothing was sent\nhint: start that daemon, or unset SOT_RELAY_ENDPOINT\n")


def test_an_ssh_endpoint_is_refused_with_the_alternative(nodes):
    nodes.join("a")
    refused = failure(nodes.sotbus("a", "send", "@far", "x", env={"SOT_RELAY_ENDPOINT": "ssh:hub"}))
    assert "ssh endpoints are not supported: ssh:hub; nothing was sent\n" in refused
    assert "A sotbus node can be the hub instead" in refused


@pytest.mark.parametrize("lab", ["relay"], indirect=True)
def test_the_checks_accept_a_node_without_a_hub_beside_a_relay(lab):
    lab.nodes.serve(env=lab.env)
    assert "WARNING" not in lab.run("serve", "--check").stdout
    assert "ssh endpoints are not supported" in lab.run("serve", "--check", SOT_RELAY_ENDPOINT="ssh:hub").stdout
    assert "mail for other boxes goes to the daemon at $SOT_RELAY_ENDPOINT" in " ".join(
        lab.run("doctor").stdout.split()
    )


@pytest.mark.parametrize(
    ("name", "handle"),
    [
        ("api-vm", "api-vm"),
        ("ci · anon@ann.vm", "anon--ci--ann.vm"),
        ("-nightly  build.. · anon@ann.vm", "anon--nightly-build.--ann.vm"),
        ("human@ann.vm", "human--ann.vm"),
        (f"{'l' * 64} · anon@ann.vm", f"anon--{'l' * 50}--ann.vm"),
        (f"job · {'0' * 36}/{'c' * 36}@{'n' * 64}", f"{'0' * 36}-{'c' * 7}--{'n' * 18}"),
    ],
)
def test_every_sender_gets_a_valid_handle(name, handle):
    assert for_sender(name) == handle
    assert is_handle(handle)


def test_comm_send_takes_its_text_from_a_file(nodes):
    nodes.join("a", "b")
    project = nodes.project("a")
    (project / "body.txt").write_text("two\nlines ☃\n")
    (project / "empty").touch()
    (project / "binary").write_bytes(b"\xff")
    for words, why in {
        ("missing",): 'the file "missing" cannot be read (No such file or directory)',
        (".",): "cannot be read (Is a directory)",
        ("empty",): 'the file "empty" is empty',
        ("binary",): "is not UTF-8 at byte 1",
        ("-",): "standard input is empty",
        ("body.txt", "more"): "--file takes one path, and no other text",
        (): "--file takes one path",
    }.items():
        assert why in failure(nodes.sotbus("a", "comm", "send", "@b", "--file", *words))
    for words in (
        ("comm", "send", "@b"),
        ("comm", "send", "--broadcast"),
        ("send", "@b", "--"),
        ("comm", "send", "@b", "x"),
    ):
        assert nodes.sotbus("a", *words, "--file", "body.txt").returncode == 0
    assert nodes.sotbus("a", "comm", "send", "@b", "--file", "-", stdin=b"piped").returncode == 0
    texts = [line["msg"] for line in nodes.lines("b")]
    assert texts == ["two\nlines ☃\n", "two\nlines ☃\n", "--file body.txt", "x --file body.txt", "piped"]
