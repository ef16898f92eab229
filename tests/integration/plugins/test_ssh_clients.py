"""Real OpenSSH clients against a real sshd: the reason for a failure, and the delay after it.

``SOTBUS_TEST_SSH`` lists more clients, separated by colons. They run in ``make slow``.
"""

import os
import signal
import socket
import subprocess
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

import psutil
import pytest
import trio
import trio.testing
from sotbus_ssh import process, remote
from sotbus_ssh.address import SshAddress
from sotbus_ssh.remote import RemoteShell
from sotbus_ssh.settings import SshSettings
from sotbus_ssh.transport import SshTransport
from support.sshd import Sshd
from support.tools import require_tool, skip_or_fail
from support.world import until

from sotbus.admin.link import ssh as link_ssh
from sotbus.api import BoxFacts, DialError, Peer, SotbusError

OTHER_CLIENTS = [path for path in os.environ.get("SOTBUS_TEST_SSH", "").split(":") if path]

LEVELS = ("QUIET", "FATAL", "ERROR", "INFO", "VERBOSE", "DEBUG1", "DEBUG2", "DEBUG3")
LOGGING = (*(f"LogLevel {level}" for level in LEVELS), "LogLevel QUIET\nLogVerbose *\nSyslogFacility LOCAL0")

ROUTES = {
    "direct": "",
    "ProxyCommand": "ProxyCommand ssh -qW %h:%p jump",
    "ProxyJump": "ProxyJump jump",
    "a path": "ProxyCommand {client} -F {config} jump -q -W %h:%p",
    "a script": "ProxyCommand sh -c 'true && ssh -oLogLevel=QUIET -W %h:%p jump'",
}
JUMPS = [name for name in ROUTES if name != "direct"]

CONFIG = """
IgnoreUnknown UseKeychain,LogVerbose,SyslogFacility,RemoteCommand
UseKeychain yes
{lines}
Host gpu
  {route}
  Port {gpu_port}
  IdentityFile {gpu_key}
  RemoteCommand tmux attach
Host jump
  Port {jump_port}
  IdentityFile {jump_key}
Host *
  HostName 127.0.0.1
  IdentitiesOnly yes
  UserKnownHostsFile {known_hosts}
  StrictHostKeyChecking yes
"""

LONG_S = SshSettings().login_retry_s

SLOW = pytest.mark.slow


def quick_first(names):
    return [names[0], *(pytest.param(name, marks=SLOW) for name in names[1:])]


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    require_tool("sshd", "openssh-server")
    require_tool("ssh", "openssh-client")
    base = tmp_path_factory.mktemp("sshd")
    with (
        Sshd(base / "gpu", {"HOME": base}) as gpu,
        Sshd(base / "jump", {"HOME": base}, "AllowTcpForwarding yes") as jump,
    ):
        yield gpu, jump


class User:
    """A user's client and config, and the transport of their node."""

    def __init__(self, folder, program, servers, logging):
        self.folder, self.logging, (self.gpu, self.jump) = folder, logging, servers
        self.client, self.config, self.known_hosts = folder / "real/ssh", folder / "config", folder / "known_hosts"
        self.client.parent.mkdir()
        self.client.symlink_to(program)
        (folder / "ssh").write_text(f'#!/bin/sh\nexec {self.client} -F {self.config} "$@"\n')
        (folder / "ssh").chmod(0o755)
        self.known_hosts.write_text("".join((server.folder / "known_hosts").read_text() for server in servers))
        self.clock = trio.testing.MockClock(rate=1)  # each trio.run has another origin by default
        self.restart()

    def restart(self, command="echo", **settings):
        self.peer = Peer("ann", "gpu", address=str(SshAddress("gpu", command)))
        self.transport = SshTransport(BoxFacts("laptop", "ann", None, "", SshSettings(**settings), (self.peer,)))

    def configure(self, route="direct", lines="", **changed):
        values = {"gpu_port": self.gpu.port, "gpu_key": self.gpu.folder / "key", "known_hosts": self.known_hosts}
        values |= {"jump_port": self.jump.port, "jump_key": self.jump.folder / "key"}
        route = ROUTES.get(route, route).format(client=self.client, config=self.config)
        self.config.write_text(CONFIG.format(route=route, lines=lines, **values | changed))

    def dial(self):
        """Return the first output of the remote command, or the DialError."""

        async def attempt():
            async with await self.transport.connect(self.peer) as stream:
                try:
                    return await stream.receive_some()
                except DialError as error:
                    return error

        return trio.run(attempt, clock=self.clock)

    def failure(self, route="direct", command="echo", **changed):
        """Return the error of a first attempt, which must be the same whatever the user logs."""
        errors = []
        for lines in self.logging:
            self.configure(route, lines, **changed)
            self.restart(command)
            errors.append(self.dial())
        assert len({(str(error), error.hint, error.retry_s) for error in errors}) == 1, errors
        return errors[0]


@pytest.fixture(params=quick_first(["ssh", *(OTHER_CLIENTS or [None])]))
def user(request, servers, tmp_path_factory, monkeypatch):
    if request.param is None:
        skip_or_fail("needs SOTBUS_TEST_SSH (the paths of more OpenSSH clients)")
    program = require_tool("ssh", "openssh-client") if request.param == "ssh" else request.param
    folder = tmp_path_factory.mktemp("ssh")
    monkeypatch.setenv("PATH", f"{folder}:{os.environ['PATH']}")
    return User(folder, program, servers, LOGGING[:1])


@pytest.fixture
def closed_port():
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]


@pytest.fixture(scope="module")
def busy_port():
    """A port that ends each connection before the banner, as sshd does beyond MaxStartups."""

    def serve():
        while True:
            try:
                connection, _ = server.accept()
            except OSError:
                return
            with connection:
                connection.shutdown(socket.SHUT_WR)
                while connection.recv(1024):  # unread input would turn the close into a reset
                    pass

    with socket.create_server(("127.0.0.1", 0)) as server:
        (thread := threading.Thread(target=serve)).start()
        yield server.getsockname()[1]
        server.shutdown(socket.SHUT_RDWR)
        thread.join()


def is_outage(error):
    return (error.retry_s, error.hint) == (0, "")


@pytest.mark.quick
@pytest.mark.parametrize("route", ["direct", "ProxyJump", "ProxyCommand"])
def test_a_login_works_despite_options_that_the_client_does_not_know(user, route):
    user.configure(route)
    assert user.dial() == b"bridge --transport ssh --host gpu\n"


@SLOW
@pytest.mark.parametrize("route", ["direct", "ProxyJump", "ProxyCommand"])
def test_the_log_level_changes_neither_the_reason_nor_the_delay(user, route, closed_port, busy_port):
    user.logging, host = LOGGING, "gpu" if route == "direct" else "jump"
    assert is_outage(user.failure(route, **{f"{host}_port": closed_port}))
    assert is_outage(user.failure(route, **{f"{host}_port": busy_port}))
    assert user.failure(route, **{f"{host}_key": user.gpu.folder / "host_key"}).retry_s == LONG_S


def test_a_connection_beyond_max_startups_is_an_outage(user):
    with (
        Sshd(user.folder / "busy", {"HOME": user.folder}, "MaxStartups 1") as busy,
        socket.create_connection(("127.0.0.1", busy.port)) as first,
    ):
        assert first.recv(4) == b"SSH-"
        assert is_outage(user.failure(gpu_port=busy.port))
        until(lambda: "past MaxStartups" in busy.log())


@pytest.mark.parametrize("route", quick_first(list(ROUTES)))
def test_an_unreachable_host_is_an_outage(user, route, closed_port):
    error = user.failure(route, **{"gpu_port" if route == "direct" else "jump_port": closed_port})
    assert is_outage(error)
    assert f"port {closed_port}: Connection refused" in str(error)


@pytest.mark.parametrize("route", quick_first(JUMPS[:2]))
def test_an_unreachable_host_behind_a_jump_host_is_an_outage(user, route, closed_port):
    error = user.failure(route, gpu_port=closed_port)
    assert is_outage(error)
    assert "Connection refused" in str(error)


@pytest.mark.parametrize("route", quick_first(JUMPS))
def test_a_refused_login_at_a_jump_host_keeps_the_long_wait(user, route):
    error = user.failure(route, jump_key=user.gpu.folder / "key")
    assert "Permission denied" in str(error)
    assert (error.retry_s, user.dial().retry_s) == (LONG_S, 2 * LONG_S)


@pytest.mark.parametrize("route", quick_first(["direct", "ProxyJump"]))
def test_an_unexplained_end_after_the_key_exchange_keeps_the_long_wait(user, route):
    """The server's process for the connection dies when it looks for the user's keys."""
    name = psutil.Process().username()
    config = f"AuthorizedKeysCommand /bin/sh -c 'kill -KILL $PPID'\nAuthorizedKeysCommandUser {name}\n"
    with Sshd(user.folder / "dying", {"HOME": user.folder}, config) as dying:
        with user.known_hosts.open("a") as known:
            known.write((dying.folder / "known_hosts").read_text())
        error = user.failure(route, gpu_port=dying.port)
    assert error.retry_s == LONG_S
    assert "Permission denied" not in str(error)


def test_an_unknown_host_key_keeps_the_long_wait(user):
    error = user.failure(known_hosts="/dev/null")
    assert error.retry_s == LONG_S
    assert "check the host key" in error.hint


def test_the_remote_command_of_a_proxy_keeps_its_flags(user):
    (script := user.folder / "nc").write_text(f'echo "$*" >{user.folder}/words')
    user.configure(f"ProxyCommand ssh -q jump sh {script} -q 0 -v")
    assert is_outage(user.dial())
    assert (user.folder / "words").read_text() == "-q 0 -v\n"


@SLOW
@pytest.mark.parametrize("user", ["ssh"], indirect=True)
@pytest.mark.parametrize("shell", ["bash", "zsh", "fish", "tcsh"])
def test_a_proxy_command_runs_in_the_shell_of_the_user(user, shell, monkeypatch):
    monkeypatch.setenv("HOME", str(user.folder))
    monkeypatch.setenv("SHELL", require_tool(shell, shell))
    assert user.failure("ProxyCommand", jump_key=user.gpu.folder / "key").retry_s == LONG_S
    user.configure("ProxyJump")
    assert user.dial().startswith(b"bridge")


def test_the_process_limit_is_named(user):
    require_tool("prlimit", "util-linux")
    not_root = "setpriv --reuid 65534 " if os.geteuid() == 0 else ""  # the limit does not bind root
    command = f"{not_root}prlimit --nproc=1 {require_tool('dash', 'dash')} -c '/bin/true; :'"
    error = user.failure(command=command)
    assert "cannot start another process" in str(error)
    assert ("ulimit -u" in error.hint, error.retry_s) == (True, 0)
    with pytest.raises(SotbusError, match="cannot start another process"), link_ssh.connect("gpu", command):
        pass


def test_link_shows_the_reason_of_a_quiet_ssh(user, closed_port, capfd):
    user.configure(lines="LogLevel QUIET", gpu_port=closed_port)
    with pytest.raises(SotbusError, match="cannot connect"), link_ssh.connect("gpu"):
        pass
    assert "Connection refused" in capfd.readouterr().err


def test_the_log_of_a_long_connection_stays_small(user, monkeypatch):
    monkeypatch.setattr(process, "ERROR_BYTES", 50_000)
    user.configure()
    user.restart("sh -c 'while read n; do head -c 40000 /dev/zero >&2; echo; done'")

    async def chat():
        async with await user.transport.connect(user.peer) as stream:
            for _ in range(20):
                await stream.send_all(b"\n")
                await stream.receive_some()
            [ssh] = [child for child in psutil.Process().children() if child.name() == "ssh"]
            return os.stat(f"/proc/{ssh.pid}/fd/2").st_size

    assert trio.run(chat) < 200_000


@contextmanager
def master_without_network(user, host, *options):
    """Open a control master, and stop the server's side of its connection. Yield a function that resumes it."""
    server = user.gpu if host == "gpu" else user.jump
    with ExitStack() as stack:
        before = set(psutil.Process(server.process.pid).children(recursive=True))
        master = stack.enter_context(
            subprocess.Popen(["ssh", "-NM", "-oIgnoreUnknown=*", "-oRemoteCommand=none", *options, host])
        )
        stack.callback(master.terminate)
        until(lambda: subprocess.run(["ssh", "-O", "check", host], capture_output=True, check=False).returncode == 0)
        # sshd replaces a child just after the login. A finished command proves that this is over.
        subprocess.run(["ssh", "-nT", "-oIgnoreUnknown=*", "-oRemoteCommand=none", host, "true"], check=True)
        stopped = set(psutil.Process(server.process.pid).children(recursive=True)) - before
        with ExitStack() as resume:
            for child in stopped:
                child.send_signal(signal.SIGSTOP)
                resume.callback(child.send_signal, signal.SIGCONT)
            yield resume.close
        assert master.poll() is None


@pytest.fixture
def masters():
    with tempfile.TemporaryDirectory(dir="/tmp") as short:
        yield f"ControlPath {short}/%n\nControlMaster auto\nControlPersist no\nServerAliveInterval 120\nLogLevel QUIET"


@pytest.mark.parametrize(("route", "host"), [("direct", "gpu"), pytest.param("ProxyJump", "jump", marks=SLOW)])
def test_a_master_without_network_is_avoided(user, masters, route, host):
    user.configure(route, masters)
    user.restart(heartbeat_s=0.1, dead_after_s=0.3)
    with master_without_network(user, host):
        error = user.dial()
        assert f"master for {host} does not answer" in str(error)
        trio.run(user.transport.wait_to_redial, user.peer, error, LONG_S)
        assert user.dial().startswith(b"bridge")


@SLOW
def test_a_master_that_holds_the_second_factor_is_named_and_used_again(user, masters):
    user.configure(lines=masters)
    user.restart(heartbeat_s=0.1, dead_after_s=0.3)
    with master_without_network(user, "gpu") as resume:
        user.configure(lines=masters, gpu_key=user.jump.folder / "key")
        logins = user.gpu.log().count("[preauth]")
        for error in [user.dial() for _ in range(4)][1:]:
            assert "'ssh -O exit gpu'" in error.hint
            assert error.retry_s == 0
        until(lambda: user.gpu.log().count("[preauth]") == logins + 1)
        resume()
        until(lambda: isinstance(user.dial(), bytes))


@SLOW
def test_a_verbose_log_does_not_pass_for_a_new_master(user, masters):
    user.configure(lines=f"LogLevel DEBUG3\nLogVerbose *\n{masters}")
    user.restart(reconnect_min_s=0.01, reconnect_max_s=0.01)

    async def ends_early():
        with trio.move_on_after(0.5) as wait:
            await user.transport.wait_to_redial(user.peer, DialError("refused", retry_s=LONG_S), LONG_S)
        return not wait.cancelled_caught

    with master_without_network(user, "gpu"):
        assert not trio.run(ends_early)


def test_link_names_a_master_without_network(user, masters, monkeypatch):
    monkeypatch.setattr(link_ssh, "NOTICE_S", 0.1)
    user.configure(lines=masters)
    said = []
    with master_without_network(user, "gpu") as resume:

        def say(line):
            said.append(line)
            if "ssh -O exit gpu" in line:
                resume()

        with pytest.raises(SotbusError, match="did not start"), link_ssh.connect("gpu", "false", say=say):
            pass
    assert "control master for gpu has not answered" in said[1]


def log_in(shell, timeout_s=60):
    """Return the user ID that a login of a RemoteShell finds, or the DialError."""
    try:
        with shell.login(timeout_s, needs="env") as session:
            return session.uid
    except DialError as error:
        return error


def refusals(server):
    """Count the refused logins, once the server has ended every connection."""
    until(lambda: not psutil.Process(server.process.pid).children())
    return server.log().count("[preauth]")


@pytest.mark.parametrize("route", quick_first(["direct", "ProxyJump"]))
def test_a_shell_tries_again_after_an_outage(user, route, closed_port):
    shell = RemoteShell("gpu")
    user.configure(route, gpu_port=closed_port)
    assert is_outage(log_in(shell))
    user.configure(route)
    assert log_in(shell) == os.getuid()


@pytest.mark.never_rerun
@pytest.mark.parametrize(("route", "host"), [("direct", "gpu"), pytest.param("ProxyJump", "jump", marks=SLOW)])
def test_a_refused_shell_logs_in_twice_in_an_hour(user, route, host, monkeypatch):
    clock = SimpleNamespace(elapsed_s=lambda: minute * 60.0)
    monkeypatch.setattr(remote, "system", clock)
    server, other = (user.gpu, user.jump) if host == "gpu" else (user.jump, user.gpu)
    user.configure(route, **{f"{host}_key": other.folder / "key"})
    shell, before = RemoteShell("gpu"), refusals(server)
    with ThreadPoolExecutor(3) as pool:
        for minute in (0, 1, 34, 36, 60, 100):  # noqa: B007
            for error in pool.map(log_in, [shell] * 3):
                assert "Permission denied" in str(error)
                assert "without a prompt" in error.hint
                assert 0 < error.retry_s <= 2 * LONG_S
    assert refusals(server) == before + 2
    user.configure(route)
    minute = 107
    assert log_in(shell) == os.getuid()


def test_a_new_master_ends_the_back_off_of_a_shell(user, masters):
    shell = RemoteShell("gpu")
    user.configure(lines=masters, gpu_key=user.jump.folder / "key")
    assert log_in(shell).retry_s == LONG_S
    with master_without_network(user, "gpu", "-i", user.gpu.folder / "key") as resume:
        resume()
        assert log_in(shell) == os.getuid()


@pytest.mark.parametrize(("route", "host"), [("direct", "gpu"), pytest.param("ProxyJump", "jump", marks=SLOW)])
def test_a_shell_avoids_a_master_without_network(user, masters, route, host, monkeypatch):
    monkeypatch.setattr(SshSettings, "dead_after_s", 0.2)
    user.configure(route, masters)
    with master_without_network(user, host):
        assert log_in(RemoteShell("gpu")) == os.getuid()


@SLOW
def test_a_shell_names_a_silent_master_that_holds_the_second_factor(user, masters, monkeypatch):
    monkeypatch.setattr(SshSettings, "dead_after_s", 0.2)
    user.configure(lines=masters, gpu_key=user.jump.folder / "key")
    shell, before = RemoteShell("gpu"), refusals(user.gpu)
    with master_without_network(user, "gpu", "-i", user.gpu.folder / "key") as resume:
        assert all("'ssh -O exit gpu'" in log_in(shell).hint for _ in range(3))
        resume()
        until(lambda: log_in(shell) == os.getuid())
    assert refusals(user.gpu) == before + 1


def test_a_shell_leaves_no_master_and_no_process(user, masters):
    user.configure("ProxyJump", masters.replace("ControlPersist no", "ControlPersist 60"))
    assert log_in(RemoteShell("gpu")) == os.getuid()
    assert not os.listdir(os.path.dirname(masters.split()[1]))
    until(lambda: not any(str(user.config) in (p.info["cmdline"] or ()) for p in psutil.process_iter(["cmdline"])))
