"""The commands of docs/lab.md, in the page's order, on one set of boxes; and other orders of setting up a lab."""

import itertools
import json
import shlex
import sys

import pytest
from netns.boxes import wait_until
from support.doc_examples import check_output, code_blocks, page_section, transcript
from support.keeper import kill_both

pytestmark = pytest.mark.lab

HOMES = {"fs": "server", "ws1": "nfs4", "ws2": "nfs4", "ws3": "nfs4", "old": "nfs3"}

EXPORT = "/run/export"

SENDING = "until [ -e stop ]; do sotbus send @trainer again || echo FAILED; sleep 0.5; done"


class Lab(dict):
    """A shell on each box, by name. The file server has the shared home at a path that the others lack."""

    def __init__(self, network):
        self.network = network
        box = network.box("fs", "server")
        box.as_root("sh", "-c", f"mkdir {EXPORT} && mount -n --bind /run/home {EXPORT}")
        passwd = box.base / "passwd"
        passwd.write_text(passwd.read_text().replace("/run/home", EXPORT))
        self["fs"].run(f"export HOME={EXPORT}/ann PATH={EXPORT}/ann/.local/bin:/usr/bin:/bin")

    def __missing__(self, name):
        self[name] = self.network.shell(name, home=HOMES.get(name))
        return self[name]

    def follow(self, heading, blocks=slice(None), status=0):
        text = "".join(f"```console\n{block}```\n" for block in console_blocks(heading)[blocks])
        for step in transcript(text):
            asks = step.command.split()[1] in ("setup", "link", "unlink")
            if "doctor" in step.command:
                self.await_boxes(step.who, set(self))
            output = self[step.who].run(f"{step.command} --yes" if asks else step.command, status)
            if step.shown:
                check_output(step, output)

    def await_boxes(self, asker, names):
        """Wait until exactly these boxes are in the lab, and each can file mail and reply."""

        def is_whole():
            output = self[asker].run("sotbus doctor --all --json", None)
            rows = json.loads(output) if output.startswith("[") else []
            return {row["node"]: row["status"] for row in rows} == {f"ann.{name}": "ok" for name in names}

        wait_until(is_whole, f"the boxes {sorted(names)}", 60)

    def pass_mail(self, word, *names):
        """Send by handle around a ring of boxes, between new sessions called ``WORD-BOX``."""
        session = f"SOT_COMM_SELF_FILE=$PWD/{word} sotbus"
        for name in names:
            self[name].run(f"{session} join --name {word}-{name}")
        for name, other in zip(names, [*names[1:], names[0]], strict=True):
            self[name].run(f"{session} send @{word}-{other} 'from {name}'")
            assert self[other].run(f"{session} poll").count(f"from {name}") == 1

    def pid(self, name):
        output = self[name].run("sotbus node --json", None)
        return json.loads(output)["pid"] if output.startswith("{") else None

    def reinstall(self, name):
        """End the node, and give the box a new machine ID. Only the shared home survives."""
        shell = self[name]
        shell.run(f"{kill_both(self.pid(name))}; rm -rf /var/tmp/sotbus* /tmp/sotbus*")
        if name not in HOMES:
            shell.run("rm -r ~/.config/sotbus ~/.sot-comm ~/.local/state $PWD/*", None)
        machine_id = shell.box.base / "machine-id"
        machine_id.write_text(f"f{machine_id.read_text()[1:]}")


def console_blocks(heading):
    return code_blocks(page_section("lab.md", heading), "console")


def keys_of(shell):
    return {name: peer.public_key for name, peer in shell.peers().items()}


def test_the_lab_is_set_up_and_changed_as_the_page_says(network):
    lab = Lab(network)
    for name in ("ws1", "ws2", "ws3", "old", "gpu1", "gpu2"):
        lab[name].run(f"export PATH=$PATH:/opt/{name}")  # no reason to restart the other nodes
    assert len(list(transcript(f"```console\n{console_blocks('The shortest way')[0]}```"))) <= 10
    lab["ws3"].run("(umask 77; mkdir -p ~/.sot-comm/state)")
    lab["ws3"].run("printf 'pid:[1]' >~/.sot-comm/state/node.ws3")  # its earlier node, in another PID namespace
    lab.follow("The shortest way")
    hub_pid, boxes = lab.pid("fs"), set(lab)

    lab["old"].start(SENDING)
    lab.follow("Adding a box")
    lab.pass_mail("added", "gpu3", "ws3")
    lab.follow("Retiring a box")
    (lab["old"].home / "old/stop").touch()
    sent = lab["old"].finish()
    assert ("filed" in sent, "FAILED" in sent, lab.pid("fs")) == (True, False, hub_pid), sent
    boxes.remove("ws3")
    assert set(lab["fs"].peers()) == {f"ann.{name}" for name in boxes - {"fs"}}
    wait_until(lambda: not lab.pid("ws3"), "the end of the retired node")

    for name in ("ws2", "gpu2"):
        lab.reinstall(name)
    lab.follow("Reinstalling a box", slice(1))
    assert lab.pid("fs") == hub_pid
    lab.reinstall("fs")
    lab["ws1"].run("sotbus send --from script @eval 'no client can append'", 1)
    lab.follow("Reinstalling a box", slice(1, None))
    lab.await_boxes("ws2", boxes)
    lab.pass_mail("again", "ws2", "gpu2", "fs")

    leaked = {keys_of(lab["fs"])[name] for name in ("ann.ws1", "ann.gpu1")} | {keys_of(lab["ws1"])["ann.fs"]}
    lab.follow("Replacing a leaked key")
    wait_until(lambda: not any(leaked & {*keys_of(lab[name]).values()} for name in boxes), "the new keys")
    lab.await_boxes("ws1", boxes)

    states = {name: lab[name].run("ls -d /var/tmp/sotbus-state*") for name in ("ws1", "ws2")}
    lab.follow("Moving the hub")
    assert {name: lab[name].run("ls -d /var/tmp/sotbus-state*") for name in states} == states
    before = lab["fs"].files()
    assert "must keep the record" in lab["fs"].run("sotbus send --from script @eval text", 1)
    lab.follow("Adding the file server", slice(1), status=1)
    assert "Adding the file server" in lab["fs"].run("sotbus setup --yes --pool 'fs,ws[1-2],old'", 1)
    assert lab["fs"].files() == before
    lab["fs"].write(".config/sotbus/fs.toml", *code_blocks(page_section("lab.md", "Adding the file server"), "toml"))
    lab.follow("Adding the file server", slice(1, None))
    lab.await_boxes("gpu1", boxes)
    lab.pass_mail("moved", "fs", "old", "gpu1", "ws2")

    lab["ws1"].run("sotbus node stop")
    lab["ws2"].run("SOT_COMM_SELF_FILE=$PWD/moved sotbus send @moved-old 'a v4 client appends'")
    lab["old"].run("SOT_COMM_SELF_FILE=$PWD/moved sotbus send @moved-ws2 'a v3 client does not'", 1)


def make_lab_folder(box):
    """Make the group ``lab``, and its folder. That is not setgid, so a new file gets its creator's own group."""
    with open(box.base / "group", "a") as groups:
        groups.write("lab:x:2000:ann,bob,svc\n")
    box.as_root("install", "-d", "-m770", "-glab", "/tmp/lab")


def in_lab_folder(command):
    """Wrap a command in a new login, which has the user's groups."""
    return shlex.join(["ssh", "fs", f"PATH=~/.local/bin:$PATH; umask 022; cd /tmp/lab && {command}"])


def test_several_people_join_and_leave_as_the_page_says(network):
    shells = {}
    for who in ("ann@fs", "ann@ws1", "bob@fs", "bob@gpu1", "svc@fs"):
        user, host = who.split("@")
        shells[who] = network.shell(host, user)
        if host != "fs":
            shells[who].run("sotbus link fs --yes")
    ann, bob, service = shells["ann@ws1"], shells["bob@gpu1"], shells["svc@fs"]
    make_lab_folder(service.box)
    page = page_section("lab.md", "Several people")

    for step in transcript(page):
        if step.who == "root@fs":
            continue
        command = step.command.split()[1]
        if command == "recipients":
            wait_until(lambda: "train@" in ann.run("sotbus recipients"), "the link")
        if command == "ask":
            [code] = code_blocks(page, "python")
            service.write("gpuq.py", code.replace("request.sender", "request.address"))  # to write to it later
            service.run(f"{sys.executable} ~/gpuq.py >/dev/null 2>&1 &")
            wait_until(lambda: "gpuq@" in bob.run("sotbus recipients"), "the service")
        asks = command == "unlink" or "--accept-file" in step.command
        line = f"{step.command} --yes" if asks else step.command
        output = shells[step.who].run(in_lab_folder(line) if "lab.txt" in line else line)
        if step.shown:
            check_output(step, output)
        if command == "ask":
            sender = output.partition("reserved for ")[2].splitlines()[0]
            service.run(f"sotbus send --from gpuq '{sender}' 'your turn'")
            assert "your turn" in bob.run("sotbus poll")

    bob.run("sotbus send --no-hold web@ann.ws1 'shut out'", 1)
    wait_until(lambda: "gpuq@" in ann.run("sotbus recipients"), "the service")
    assert "reserved for" in ann.run("sotbus ask gpuq@svc.fs again")


def test_an_administrator_joins_the_accounts_as_the_page_says(network):
    ann = network.managed_shell("fs")
    bob, service = (network.shell("fs", user) for user in ("bob", "svc"))
    ann.run("sotbus setup --yes")
    bob_gpu = network.shell("gpu1", "bob")
    bob_gpu.run("sotbus link fs --yes")
    make_lab_folder(ann.box)
    steps = list(transcript(page_section("lab.md", "Several people")))
    ann.run(in_lab_folder(steps[0].command))

    for step in steps:
        if step.who == "root@fs":
            ann.box.as_root("env", "-i", "PATH=/usr/sbin:/usr/bin", "sh", "-ec", f"cd /tmp/lab; {step.command}")

    for shell in (ann, bob_gpu, service):
        shell.run(f"sotbus join {shell.user}-here")
    for sender, reader in itertools.permutations((ann, bob_gpu, service), 2):
        sender.run(f"sotbus send {reader.user}-here@{reader.user}.{reader.box.name} from-{sender.user}")
        wait_until(lambda: f"from-{sender.user}" in reader.run("sotbus poll"), "the mail")  # noqa: B023
    assert set(bob.peers()) == {"ann.fs", "bob.gpu1", "svc.fs"}
    assert ann.run("find /run/home/* -user root", None).count("sotbus") == 0


def test_setup_on_a_client_links_it_with_the_file_server_and_a_lost_hub_can_be_left(network):
    lab = Lab(network)
    fs, ws1, gpu1 = lab["fs"], lab["ws1"], lab["gpu1"]
    fs.run("sotbus setup --yes")
    before = fs.files()
    assert "run 'sotbus link fs'" in ws1.run("sotbus setup", 2)
    assert "must be the pool's first host" in ws1.run("sotbus setup --yes --pool 'ws*'", 1)
    assert "sotbus link fs" in gpu1.run("sotbus link ws1 --yes", 1)
    assert (fs.files(), gpu1.files()) == (before, {})
    assert "Linked ann.ws1 and ann.fs" in ws1.run("sotbus setup --yes")
    lab.pass_mail("linked", "ws1", "fs")

    gpu1.run("sotbus link fs --yes")
    fs.run("sotbus unlink --local gpu1 --yes")
    wait_until(lambda: '"up": true' not in gpu1.run("sotbus node --json"), "the end of the link")
    assert "Linked ann.gpu1 and ann.fs" in gpu1.run("sotbus link ws1 --yes")

    network.box("gpu2")
    fs.box.filter("tcp dport 22 reject with tcp reset")
    assert "gone for good, run 'sotbus unlink --local ann.fs' on ws1" in ws1.run("sotbus link gpu2 --yes", 1)
