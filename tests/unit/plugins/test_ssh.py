"""The ssh plugin's addresses, its command line, and its reading of ssh's errors."""

import pytest
from sotbus_ssh import failures
from sotbus_ssh.address import SshAddress
from sotbus_ssh.transport import OPTIONS

from sotbus.config.peers import is_address

DENIED = "ann@gpu: Permission denied (publickey,password)"
OTHER = "sotbus bridge: this box is login2, not login1\n"


@pytest.mark.parametrize("destination", ["gpu", "ann@gpu.example.org", "ssh://ann@gpu:2222", "fd00::2"])
@pytest.mark.parametrize("command", ["", "~/venv/bin/sotbus", "env A='b c' \"s\\t\" 100% ?command=x"])
def test_an_address_keeps_its_destination_and_command(destination, command):
    address = SshAddress(destination, command)
    assert is_address(str(address))
    assert SshAddress.parse(str(address)) == address


@pytest.mark.parametrize(
    "text", ["ssh:", "ssh:-oProxyCommand=x", "ssh:a b", "ssh:a?command=%27", "ssh:a?command='%0A'"]
)
def test_an_invalid_address_is_rejected(text):
    with pytest.raises(ValueError, match="HOST"):
        SshAddress.parse(text)


def test_the_login_grants_nothing_but_the_stream_and_leaves_host_keys_alone():
    command = SshAddress("gpu").command_line("gpu", OPTIONS)
    options = set(command[: command.index("--")])
    assert options >= {"-a", "-x", "-T", "-oClearAllForwardings=yes", "-oPermitLocalCommand=no", "-oControlMaster=no"}
    assert "-oBatchMode=yes" in options
    assert not any(word in " ".join(command) for word in ("HostKey", "KnownHosts", "CheckHostIP"))


@pytest.mark.parametrize(
    ("status", "errors", "text", "hint", "is_login"),
    [
        (255, f"Idle sessions are timed out.\n{DENIED}", DENIED, "run 'ssh-add' or 'kinit'", True),
        (255, f"{DENIED}\nConnection closed by UNKNOWN port 65535", DENIED, "ssh -fNM pool", True),
        (255, "Connection closed by 10.0.0.2 port 22", "Connection closed", "without a prompt", True),
        (255, "", "no reason given", "without a prompt", True),
        (255, "Host key verification failed.", "Host key", "run 'ssh pool' and check the host key", True),
        (255, "ssh: connect to host gpu port 22: No route to host", "No route", "", False),
        (255, "ssh: Could not resolve hostname gpu: Temporary failure", "resolve", "", False),
        (255, '"System is booting up."\nConnection closed by 10.0.0.2 port 22', "booting", "", False),
        (255, OTHER + DENIED, "pool led to login2, and ssh from there to login1", "on login2, run 'ssh login1'", True),
        (255, OTHER + "ssh: connect to host login1 port 22: No route to host", "pool led to login2", "", False),
        (1, OTHER + "sotbus bridge: no node is running\nBye", "on login1: no node is running", "", False),
        (
            255,
            "Idle sessions are timed out.\nConnection closed by 10.0.0.2 port 22",
            "closed",
            "without a prompt",
            True,
        ),
        (1, "Login request denied.", "did not start on login1 (exit status 1): Login request", "doctor", True),
        (-9, "", "ended before the node there answered", "", False),
        (0, "Welcome", "ended before the node there answered", "", False),
        (127, "sh: sotbus: not found", "sotbus was not found on login1", "install", False),
        (2, "unrecognized arguments: --transport", "sotbus is too old", "install", False),
    ],
)
def test_a_failure_is_explained(status, errors, text, hint, is_login):
    failure = failures.explain("pool", "login1", status, errors)
    assert text in failure.text
    assert hint in failure.hint
    assert (bool(failure.hint), failure.is_login) == (bool(hint), is_login)
