"""The tests of a layout with several people, for both namespaces and real NFS."""

import itertools
import json
import re
import sys
from collections import Counter
from contextlib import ExitStack

import pytest
from layouts.matrix import cells
from layouts.sessions import Agent
from support.mcp_client import CLIENT

PRIVATE_FIELDS = ("project", "summary", "status", "paused", "hint", "unread", "unread_since", "jobs", "job_count")

TOP_ROW = re.compile(r"^@?((?:agent|service)-\S+) +(\S+)", re.MULTILINE)


def list_recipients(box):
    lines = box.terminal.run("recipients", "--json").splitlines()
    return [json.loads(line) for line in lines if line.startswith("{")]


def list_everywhere(box):
    """Return the rows of each interface that lists recipients."""
    box.shell.write(f"{box.host}/client.py", CLIENT)
    call = json.dumps([["list", {"status": "all"}, None]])
    (listed,) = json.loads(box.shell.run(f"echo '{call}' | {sys.executable} client.py ~/.local/bin/sotbus"))
    return {
        "recipients": list_recipients(box),
        "mcp": listed["recipients"],
        "top": json.loads(box.terminal.run("top", "--json"))["sessions"],
    }


def find_user(row):
    return row["address"].partition("@")[2].split(".")[0]


def read_pid(box):
    return json.loads(box.terminal.run("node", "--json"))["pid"]


def check_own_boxes(matrix, box):
    """Check that ``doctor --all`` finds no fault, and that ``top`` misses no box."""
    own = {other.node for other in matrix.boxes.values() if other.user == box.user}
    rows = json.loads(box.terminal.run("doctor", "--all", "--json"))
    assert own <= {row["node"] for row in rows if row["status"] == "ok"}, rows
    needs = json.loads(box.terminal.run("top", "--json"))["needs"]
    assert "unchecked" not in [need["kind"] for need in needs], needs


def check_delivery(sender, target, reader, word):
    text = f"{word}/{sender.name}/{target}/"
    sender.terminal.run("send", target, text)
    return reader.read(text)


def give_private_state(box, undo):
    """Give a box a parked conversation, and an agent with a summary, a job, a pause and unread mail."""
    parked = Agent(box, f"parked-{box.host}")
    for event in ("start", "prompt", "turn-end", "end"):
        parked.hook(event)
    secret = f"secret-of-{box.user}"
    box.agent.run("status", "working", secret)
    job = json.loads(box.agent.run("run", "--json", "--name", secret, "--", "sleep", "3600"))
    undo.callback(box.agent.read, f'"{secret}" was cancelled')
    undo.callback(box.terminal.run, "jobs", "cancel", str(job["id"]))
    box.terminal.run("pause", box.agent.handle)
    undo.callback(box.terminal.run, "resume", box.agent.handle)
    box.terminal.run("send", f"{box.agent.id}@{box.node}", "unread")


def make_people_tests(layout):
    """Make a class of tests, whose module provides the fixture ``matrix``. Its last test takes the layout apart."""
    on_each_box = pytest.mark.parametrize("name", layout.homes)

    class Tests:
        LAYOUT = layout

        @pytest.fixture(scope="class")
        @classmethod
        def listings(cls, matrix):
            with ExitStack() as undo:
                for box in matrix.boxes.values():
                    give_private_state(box, undo)
                return {name: list_everywhere(box) for name, box in matrix.boxes.items()}

        @on_each_box
        def test_doctor_finds_nothing(self, matrix, name):
            box = matrix.boxes[name]
            check_own_boxes(matrix, box)
            checks = json.loads(box.terminal.run("doctor", "--json", status=None))
            assert not any(check["remedy"] for check in checks), [check for check in checks if check["remedy"]]

        def test_each_command_that_top_prints_works(self, matrix):
            matrix.check_needs()

        @on_each_box
        def test_listings_have_private_fields_only_of_the_own_user(self, matrix, listings, name):
            user = matrix.boxes[name].user
            for interface, rows in listings[name].items():
                assert set(re.findall(r"secret-of-(\w+)", str(rows))) == {user}, (interface, rows)
                for row in rows:
                    is_own = row.get("local") or find_user(row) == user
                    assert is_own or not any(map(row.get, PRIVATE_FIELDS)), (interface, row)

        @on_each_box
        def test_everybody_is_listed_with_addresses_that_work(self, matrix, listings, name):
            box = matrix.boxes[name]
            readers = {}
            for other in matrix.boxes.values():
                readers[f"{other.agent.id}@{other.node}"] = other.agent
                readers[f"{other.service}@{other.node}"] = other.terminal
                if other.user == box.user:
                    readers[f"@{other.agent.handle}"] = other.agent  # as top shows it in a shared home
            targets = set()
            for interface, rows in listings[name].items():
                known = [row for row in rows if row["address"] in readers]
                listed = Counter(readers[row["address"]] for row in known)
                assert listed == Counter(set(readers.values())), (interface, rows)
                targets |= {(row.get("to", row["address"]), row["address"]) for row in known}

            printed = box.terminal.run("recipients").split()
            for row in listings[name]["recipients"]:
                assert row["address"] not in readers or row["to"] in printed, (row, printed)
            table = TOP_ROW.findall(box.terminal.run("top", "--once"))
            for row in listings[name]["top"]:
                if row["address"] in readers and readers[row["address"]].box.user != box.user:
                    assert (row["label"], row["box"]) in table, (row, table)
                    targets.add((f"{row['label']}@{row['box']}", row["address"]))

            for target, _ in sorted(targets):
                box.terminal.run("send", target, f"listed/{name}/{target}/")
            for target, address in targets:
                readers[address].read(f"listed/{name}/{target}/")

        def test_the_bare_host_of_an_own_box_never_leads_to_a_colleague(self, matrix):
            for box, other in itertools.permutations(matrix.boxes.values(), 2):
                if box.user != other.user:
                    continue
                text = f"host/{box.name}/{other.name}/"
                sent = json.loads(
                    box.terminal.run("send", "--json", f"{other.service}@{other.host}", text, status=None)
                )
                rivals = [hub for hub in layout.hubs if hub != other.node and hub.endswith(f".{other.host}")]
                if rivals and sent.get("error") == "ambiguous":
                    continue
                assert "error" not in sent, (text, sent)
                other.terminal.read(text)

        @pytest.mark.never_rerun
        @pytest.mark.parametrize("cell", cells(layout), ids=str)
        def test_mail(self, matrix, cell):
            matrix.check(cell)

        @pytest.mark.parametrize("role", ["spoke", "hub"])
        def test_a_colleague_who_is_away_is_no_fault(self, matrix, role):
            anns = [box for box in matrix.boxes.values() if box.user == "ann"]
            bobs_spoke = next(box for box in matrix.boxes.values() if box.user == "bob" and box.name not in layout.hubs)
            away = bobs_spoke.hub if role == "hub" else bobs_spoke
            for box in matrix.boxes.values():
                box.wait_for_links()
            away.stop_node()
            try:
                for box, other in itertools.pairwise([*anns, anns[0]]):
                    box.terminal.run(
                        "send", f"{bobs_spoke.service}@{bobs_spoke.node}", f"{role}/{box.name}/", says="held"
                    )
                    check_own_boxes(matrix, box)
                    check_delivery(box, f"{other.service}@{other.node}", other.terminal, role)
            finally:
                away.start_node()
            for box in anns:
                bobs_spoke.terminal.read(f"{role}/{box.name}/")

        def test_unlink_shuts_out_all_boxes_of_a_colleague(self, matrix):
            anns = [box for box in matrix.boxes.values() if box.user == "ann"]
            bobs = [box for box in matrix.boxes.values() if box.user == "bob"]
            questions = {
                (ann, bob): check_delivery(ann, f"{bob.service}@{bob.node}", bob.terminal, "before")
                for ann, bob in itertools.product(anns, bobs)
            }
            hub = anns[0].hub
            pid = read_pid(hub)
            hub.shell.run(f"sotbus unlink {bobs[0].hub.node} --yes")
            assert read_pid(hub) == pid, "a restart of the hub interrupts the mail of its own boxes"

            for (ann, bob), question in questions.items():
                bob.terminal.run("reply", question.id, "shut out", status=None)
                bob.terminal.run("send", "--no-hold", f"{ann.service}@{ann.node}", "shut out", status=1)
                ann.terminal.run("send", f"{bob.service}@{bob.node}", "shut out", status=1)
            for boxes, colleague in ((anns, "bob"), (bobs, "ann")):
                for box in boxes:
                    assert colleague not in map(find_user, list_recipients(box)), box.name
                    assert "shut out" not in box.terminal.run("poll"), box.name
            for ann, other in itertools.product(anns, matrix.boxes.values()):
                if other not in bobs:
                    check_delivery(ann, f"{other.agent.handle}@{other.node}", other.agent, "after")

    return Tests
