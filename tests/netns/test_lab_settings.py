"""Invitations from a mail, ``--roaming`` and ``targets``, among separate Unix users."""

import json
import sys
import textwrap
import tomllib

import pytest
from netns.boxes import wait_until
from support.doc_examples import code_blocks, page_section

pytestmark = pytest.mark.lab

ACCEPT_LIST = "sotbus link --accept-file ~/lab.txt --all-boxes --yes"


@pytest.fixture
def colleague(network):
    """Bob's shell on a box of his own."""
    return network.shell("lab", "bob")


def as_mail(name, text):
    lines = [part for line in text.splitlines() for part in textwrap.wrap(line, 72)]
    return "\r\n".join([f"{name} wrote:", *(f"> {line}" for line in lines), "> Best regards", f"> {name}", ""])


def link(host, guest):
    """Link two people, of whom ``host`` has the invitation from a mail."""
    host.write("mail.txt", as_mail("Bob", guest.run("sotbus link --invite")))
    host.run('sotbus link --accept "$(cat ~/mail.txt)" --all-boxes --yes')
    guest.write("lab.txt", host.run("sotbus link --invite"))
    guest.run(ACCEPT_LIST)
    wait_until(lambda: "up, sotbus" in host.run("sotbus peers"), "the link")


def link_settings(path):
    return tomllib.loads(path.read_text()).get("link", {})


def list_roaming(shell):
    """Return the colleagues that roam, as the running node sees them."""
    output = shell.run("sotbus send --from script --json --all --colleagues hello", None)
    results = [json.loads(line) for line in output.splitlines() if line.startswith("{")]
    unasked = [result for result in results if result.get("error") == "unasked"]
    assert unasked, output
    return {result["target"] for result in unasked if result.get("roams")}


def test_the_roaming_mark_stays_with_its_link(network, colleague):
    ann = network.shell("desk")
    cy = network.shell("laptop", "cy")
    service = network.shell("gpu", "svc")
    link(ann, colleague)
    colleague.run("sotbus node stop")
    assert list_roaming(ann) == set()
    pid = json.loads(ann.run("sotbus node --json"))["pid"]

    mails = (ann.home / "mail.txt").read_text() + as_mail("Cy", cy.run("sotbus link --invite"))
    ann.write("lab.txt", mails)
    assert "keys trust NODE --roaming" in ann.run(f"{ACCEPT_LIST} --roaming")
    assert list_roaming(ann) == {"cy.laptop"}
    ann.write("lab.txt", mails + as_mail("Svc", service.run("sotbus link --invite")))
    ann.run(ACCEPT_LIST)
    ann.run('sotbus link --accept "$(cat ~/mail.txt)" --roaming --yes')
    assert list_roaming(ann) == {"bob.lab", "cy.laptop"}

    ann.run("sotbus keys trust bob.lab --no-roaming")
    assert list_roaming(ann) == {"cy.laptop"}
    ann.run("sotbus unlink cy.laptop --yes")
    assert "roaming" not in link_settings(ann.folder / "desk.toml")
    ann.run(ACCEPT_LIST)
    assert list_roaming(ann) == set()
    assert json.loads(ann.run("sotbus node --json"))["pid"] == pid


def test_a_laptop_that_links_over_ssh_roams_for_its_colleague(network, colleague):
    laptop = network.shell("laptop")
    colleague.run("sotbus link --invite")
    laptop.run("sotbus link bob@lab --peer --roaming --yes")
    assert link_settings(colleague.folder / "lab.toml")["roaming"] == ["ann.laptop"]


def test_the_warning_about_targets_has_the_command_that_opens_the_service(network, colleague):
    service = network.shell("gpu", "svc")
    link(service, colleague)
    service.write("gpuq.py", *code_blocks(page_section("lab.md", "Several people"), "python"))
    service.run(f"{sys.executable} ~/gpuq.py >/dev/null 2>&1 &")
    wait_until(lambda: "gpuq@" in colleague.run("sotbus recipients"), "the service")
    colleague.run("sotbus join train")

    remedy = "sotbus keys trust bob.lab --targets @gpuq"
    for command in ("keys trust bob.lab --targets gpuq", "setup --yes", "doctor"):
        assert remedy in " ".join(service.run(f"sotbus {command}").split())
    colleague.run("sotbus send gpuq@svc.gpu 'shut out'", 1)

    assert "--targets" not in service.run(f"{remedy} && sotbus setup --yes && sotbus doctor")
    assert "reserved for" in colleague.run("sotbus ask gpuq@svc.gpu 'reserve 2'")
