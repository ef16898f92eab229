"""The ssh plugin's addresses, its command line, and its reading of ssh's errors."""

import os
import pwd
from types import SimpleNamespace

import pytest
from sotbus_ssh import failures, hooks, variables
from sotbus_ssh.address import SshAddress
from sotbus_ssh.client import OPTIONS

from sotbus.config.peers import is_address

DENIED = "ann@gpu: Permission denied (publickey,password)"
KEYS = "debug1: Local version string SSH-2.0-OpenSSH_9.2p1\r\ndebug1: SSH2_MSG_NEWKEYS received\r\n"
IN = f'{KEYS}Authenticated to pool ([10.0.0.2]:22) using "publickey".\r\n'
OTHER = f"{IN}sotbus bridge: this box is login2, not login1\n"
GSS = "debug1: No credentials were supplied\nNo Kerberos credentials available\n\n\r\n"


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


TRACEBACK = 'Traceback (most recent call last):\n  File "/venv/bin/sotbus", line 5, in <module>\nAttributeError: run'


@pytest.mark.parametrize(
    ("status", "errors", "text", "hint", "is_login"),
    [
        (255, f"{KEYS}Idle sessions are timed out.\n{DENIED}", DENIED, "run 'ssh-add' or 'kinit'", True),
        (255, f"{DENIED}\nConnection closed by UNKNOWN port 65535", DENIED, "ssh -fNM pool", True),
        (255, f"{KEYS}Connection closed by 10.0.0.2 port 22\r\n{GSS}", "Connection closed", "without a prompt", True),
        (255, "ssh: connect to host jump port 22: Connection refused\nwrite: Broken pipe", "refused", "", False),
        (255, "Connection closed by 10.0.0.2 port 22", "Connection closed", "", False),
        (255, KEYS, "the connection was closed", "without a prompt", True),
        (255, "", "the connection was closed", "", False),
        (255, "Host key verification failed.", "Host key", "run 'ssh pool' and check the host key", True),
        (255, "Unable to negotiate with 10.0.0.2 port 22: no matching cipher", "cipher", "run 'ssh pool'", False),
        (255, "ssh: Could not resolve hostname gpu: Temporary failure", "resolve", "", False),
        (255, f'{KEYS}"System is booting up."\nConnection closed by 10.0.0.2 port 22', "booting", "", False),
        (255, f"{KEYS}Connection to 10.0.0.2 port 22 timed out", "timed out", "", False),
        (255, f"{IN}Timeout, server pool not responding.", "not responding", "", False),
        (255, OTHER + DENIED, "pool led to login2, and ssh from there to login1", "on login2, run 'ssh login1'", True),
        (255, OTHER + "ssh: connect to host login1 port 22: No route to host", "pool led to login2", "", False),
        (1, OTHER + "sotbus bridge: no node is running\nBye", "on login1: no node is running", "", False),
        (255, f"{KEYS}Idle sessions are timed out.\nConnection closed by 10.0.0.2", "closed", "without a prompt", True),
        (1, "Login request denied.", "did not start on login1 (exit status 1): Login request", "doctor", True),
        (-9, "", "ended before the node there answered", "", False),
        (0, "Welcome", "ended before the node there answered", "", False),
        (127, "sh: sotbus: not found", "sotbus was not found on login1", "install", False),
        (2, "sotbus bridge: unrecognized arguments: --transport ssh", "sotbus is too old", "install", False),
        (2, "sotbus: there is no command 'bridge'", "sotbus is too old", "install", False),
        (2, "sh: 1: Syntax error", "did not start on login1 (exit status 2): sh: 1: Syntax error", "doctor", True),
        (1, f"{IN}{TRACEBACK}", "did not start on login1 (exit status 1): AttributeError", "doctor", False),
        (1, OTHER + TRACEBACK, "AttributeError", "doctor", False),
        (255, f"{KEYS}{TRACEBACK}\n{DENIED}", DENIED, "without a prompt", True),
        (1, "/venv/bin/python: No module named sotbus", "No module named", "doctor", False),
        (1, "cannot import name 'linux' from 'sotbus.machine'", "cannot import", "doctor", False),
        (2, "python: can't open file '/venv/bin/sotbus': [Errno 2] No such file", "can't open", "doctor", False),
        (1, "Fatal Python error: Failed to import encodings module", "Fatal", "doctor", False),
        (254, "bash: fork: retry: Resource temporarily unavailable", "another process", "ulimit -u", False),
        (1, "RuntimeError: can't start new thread", "another process", "ulimit -u", False),
        (255, f"{IN}exec request failed on channel 0", "another process", "ulimit -u", False),
    ],
)
def test_a_failure_is_explained(status, errors, text, hint, is_login):
    failure = failures.explain("pool", "login1", status, errors)
    assert text in failure.text
    assert hint in failure.hint
    assert (bool(failure.hint), failure.is_login) == (bool(hint), is_login)


def test_the_node_gets_the_variables_that_the_ssh_config_mentions(tmp_path, monkeypatch):
    files = {
        "system/ssh_config": "Include conf.d/*.conf\n",
        "system/conf.d/site.conf": "IdentityFile ${SITE_KEYS}/key\n",
        ".ssh/config": "# ${COMMENT}\nInclude work missing 'a b'\nHost gpu\n  IdentityAgent=$VAULT_AGENT\n"
        "  RemoteCommand cd $SCRATCH\n  ControlPath ${HOME}/%C\nInclude 'unclosed\n",
        ".ssh/work": 'Match exec "test -n $ON_VPN"\n  ProxyCommand nc -x $SOCKS %h %p\nInclude config\n',
        ".ssh/a b": "UserKnownHostsFile ${HOSTS}\n",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.setattr(variables, "SYSTEM_CONFIG", tmp_path / "system/ssh_config")
    monkeypatch.setattr(pwd, "getpwuid", {os.getuid(): SimpleNamespace(pw_dir=str(tmp_path))}.get)
    names = set(hooks.sotbus_environment())
    assert names - set(variables.FIXED) == {"SITE_KEYS", "VAULT_AGENT", "ON_VPN", "SOCKS", "HOSTS"}
    assert names >= {"SSH_AUTH_SOCK", "KRB5CCNAME", "SSH_SK_PROVIDER", "SHELL", "https_proxy", "HTTPS_PROXY"}
