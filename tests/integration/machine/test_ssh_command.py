"""Remote commands, run by each login shell as sshd runs them."""

import os
import shutil
import subprocess

import pytest
from support.tools import require_tool

from sotbus.machine import ssh_command

pytestmark = pytest.mark.quick

PROFILES = {
    "sh": (".profile", "PATH=~/tools:$PATH; export SITE='a  \"b'"),
    "bash": (".bash_profile", "PATH=~/tools:$PATH; export SITE='a  \"b'; exec sh"),
    "zsh": (".zprofile", "PATH=~/tools:$PATH; export SITE='a  \"b'"),
    "fish": (".config/fish/config.fish", "status is-login; and set -x PATH ~/tools $PATH; set -x SITE 'a  \"b'"),
    "tcsh": (".login", "set path = (~/tools $path); setenv SITE 'a  \"b'"),
}


@pytest.fixture(params=PROFILES)
def shell(request):
    require_tool(request.param, request.param)
    return request.param


def run(shell, home, words):
    environ = {"HOME": str(home), "PATH": os.defpath, "SHELL": shutil.which(shell)}
    command = [environ["SHELL"], "-c", ssh_command.join(words)]
    return subprocess.run(command, env=environ, input="request", capture_output=True, text=True, check=False)


def test_only_the_home_folder_is_expanded(shell, tmp_path):
    words = ["", "a  b", "$(id);`id`", "it's", '"', "a\\", "\\\\'", "!!", "a!b", "=ls", "%self", "*", "{a,b}", "~", "#"]
    done = run(shell, tmp_path, ["printf", "%s\\n", *words, "~/my venv"])
    assert done.stdout.splitlines() == [*words, f"{tmp_path}/my venv"], done.stderr


def test_sotbus_runs_with_the_environment_of_a_noisy_login_shell(shell, tmp_path):
    name, text = PROFILES[shell]
    for path, content in ((name, f"printf 'exit 3'\n{text}\n"), ("tools/sotbus", '#!/bin/sh\necho "$SITE,$2,$(cat)"')):
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(content)
        (tmp_path / path).chmod(0o755)
    done = run(shell, tmp_path, ssh_command.sotbus_words(["link", "x y"]))
    assert done.stdout.endswith('a  "b,x y,request\n'), done.stderr


def test_a_missing_sotbus_has_the_status_of_a_missing_command(shell, tmp_path):
    assert run(shell, tmp_path, ssh_command.sotbus_words(["link"])).returncode in ssh_command.NOT_FOUND


def test_the_options_override_settings_for_interactive_logins(tmp_path):
    require_tool("ssh", "openssh-client")
    names = ("forwardagent", "forwardx11", "permitlocalcommand", "controlmaster", "requesttty")
    (config := tmp_path / "config").write_text("".join(f"{name} yes\n" for name in names))
    printed = subprocess.check_output(ssh_command.build("gpu", ["true"], ["-G", "-F", str(config)]), text=True)
    settings = dict(line.partition(" ")[::2] for line in printed.splitlines())
    assert {settings[name] for name in names} <= {"no", "false"}
