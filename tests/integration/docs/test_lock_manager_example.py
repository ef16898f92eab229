"""The package in examples/lock-manager, installed and used as docs/write-a-plugin.md says."""

import re
import shutil
import sys

import pytest
from support.doc_examples import page_section
from support.installed import install, run
from support.paths import ROOT

pytestmark = [
    pytest.mark.slow,
    pytest.mark.never_rerun,
    pytest.mark.skipif(sys.platform != "linux", reason="needs the open file description locks of Linux"),
]

PACKAGE = ROOT / "examples" / "lock-manager"

EXCHANGE = """
import subprocess, sys
from pathlib import Path
from sotbus.testing import private, private_bus

def sotbus(*words):
    subprocess.run([sys.executable, "-m", "sotbus", *words], check=True)

private.SCRATCH = "/dev/shm"
with private_bus(host="desk", settings=sys.argv[1]) as bus:
    sotbus("join", "reader")
    sotbus("send", "@reader", "directly")
    sotbus("send", "--id", "once", "@reader", "through the node")
    sotbus("poll")
    print(Path(bus.comm_home, "inbox-lock-manager").read_text())
"""


@pytest.fixture(scope="module")
def target(tmp_path_factory):
    source = shutil.copytree(PACKAGE, tmp_path_factory.mktemp("author") / "sotbus-fcntl")
    folder = tmp_path_factory.mktemp("installed")
    install(source, folder)
    return folder


def test_it_passes_its_contract_without_skips(target, tmp_path):
    tests = shutil.copytree(PACKAGE / "tests", tmp_path / "tests")
    done = run(target, "-m", "pytest", "-W", "error", cwd=tests)
    assert re.search(r"= \d+ passed in", done.stdout), done.stdout


def test_a_node_and_commands_file_mail_under_its_lock(target, tmp_path):
    section = page_section("write-a-plugin.md", "A lock manager")
    settings = "\n".join(re.findall(r"^    ((?:extra_)?plugin.*)$", section, re.MULTILINE))
    done = run(target, "-c", EXCHANGE, settings, cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    assert re.search(r"directly.*through the node.*^fcntl tmpfs ", done.stdout, re.MULTILINE | re.DOTALL), done.stdout
