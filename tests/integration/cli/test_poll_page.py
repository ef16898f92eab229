"""An agent's poll prints a bounded text, and loses nothing."""

import json
import random
import re
import shlex
from pathlib import Path

import pytest
from support.agent_world import conversation
from support.agents import OWN
from support.mcp_client import use
from support.world import until

SOTBUS = shlex.join(OWN)
AGAIN = re.compile(r"'sotbus (poll --again \S+)'")

LIMIT = 9000
"""Claude Code passes on 10,000 characters of a command that fails."""

REST = re.compile(r"\nnote: this message has \d+ more characters?; run 'sotbus (poll --rest \S+)' to read them\n")


@pytest.fixture
def agent(desk):
    return desk.claude(conversation(1))


def send(desk, to, text, *options):
    status, out, errors = desk.sender.command(*OWN, "send", "--json", *options, to, "-", stdin=text)
    assert status == 0, out + errors
    return json.loads(out)["id"]


def poll(agent, *words):
    status, out, errors = agent.run(*(words or ["poll"]))
    assert status == 0, errors
    assert len((out + errors).encode()) <= LIMIT
    assert "--again" not in errors
    assert ("incomplete" in errors) == bool(REST.search(out) or re.search(r"note: (at least )?\d+ more message", out))
    if out == "No new messages.\n":
        return out
    first, *lines, last = out.splitlines(keepends=True)
    assert last == f"End of {first}"
    return "".join(lines)


def run_in_shell(agent, line):
    """The shell outlives the command, as it does in Claude Code."""
    status, out, errors = agent.agent.command("sh", "-c", f"{line}; :", **agent.hook_environ())
    assert status == 0, errors
    return out


def unread(agent):
    return json.loads(agent.run("unread", "--json")[1])["unread"]


def inbox(desk, agent):
    return Path(desk.nodes.folder.inbox(agent.whoami()["handle"]))


def line(text, **fields):
    return json.dumps(
        {"from": "x", "to": "project-vm", "repo": "r", "msg": text, "ts": "2026-01-01T00:00:00Z"} | fields
    )


@pytest.mark.slow
def test_urgent_mail_behind_long_quiet_mail_wakes_the_agent_until_it_is_read(desk, agent):
    for letter in "abc":
        send(desk, "@project-vm", letter * 6000, "--quiet")
    urgent = send(desk, agent.conversation, "urgent")
    for letter, left in (("a", 3), ("b", 2), ("c", 0)):
        agent.expect_wake()
        agent.begin_turn()
        shown = poll(agent)
        assert letter * 6000 in shown
        assert (urgent in shown, unread(agent)) == (not left, left)
        assert (f"{left} more messages" in shown) == bool(left)
        agent.show(busy=False)
    assert poll(agent) == "No new messages.\n"


@pytest.mark.never_rerun
def test_each_unfinished_poll_holds_the_turn_once(desk, agent):
    agent.begin_turn()
    for letter in "abc":
        send(desk, "@project-vm", letter * 6000, "--quiet")
    urgent = send(desk, agent.conversation, "urgent")
    for _ in range(3):
        assert "block" in agent.hook("turn-end")
        assert agent.hook("turn-end") == ""
        shown = poll(agent)
    assert urgent in shown
    assert agent.end_turn() == ""


@pytest.mark.slow
def test_mail_that_the_inbox_tool_has_left_wakes_the_agent_again(desk, agent):
    for letter in "ab":
        send(desk, agent.conversation, letter * 12_000)
    agent.expect_wake()
    agent.begin_turn()
    agent.agent.conversation = agent.conversation
    use(agent.agent, ("inbox", {}))
    assert unread(agent) == 1
    agent.show(busy=False)
    agent.expect_wake()


@pytest.mark.quick
def test_a_long_text_is_read_in_parts(desk, agent):
    text = "".join(random.Random(1).choices("abc é€😀", k=16_000))
    send(desk, agent.conversation, text)
    parts, shown = [], poll(agent)
    while rest := REST.search(shown):
        assert unread(agent) == 1
        parts.append(shown[: rest.start()])
        shown = poll(agent, *rest[1].split()) if len(parts) % 2 else poll(agent)
    assert unread(agent) == 0
    assert "".join(part.split("] ", 2)[2] for part in (*parts, shown[:-1])) == text


def test_raw_prints_all_the_rest_of_the_longest_text(desk, agent):
    text = "".join(random.Random(1).choices("abc é€😀", k=140_000)).encode()[: 256 * 1024].decode(errors="ignore")
    send(desk, agent.conversation, text)
    first = poll(agent)
    rest = REST.search(first)
    out = run_in_shell(agent, f"{SOTBUS} {rest[1]} --raw | cat")
    assert unread(agent) == 0
    assert first[: rest.start()].split("] ", 2)[2] + out.split("] ", 2)[2] == f"{text}\n"


@pytest.mark.parametrize(("rows", "left"), [(10_000, 1), (10, 0)])
def test_ask_prints_the_whole_reply_and_leaves_a_long_one_unread(desk, agent, tmp_path, rows, left):
    ended, printed = tmp_path / "ended", tmp_path / "printed"
    lines = [f"row {number}" for number in range(rows)]
    agent.agent.leave(ended, printed, "ask", "sender", "question", **agent.hook_environ())
    question = json.loads(until(lambda: desk.sender.run("poll", "--json")[1]))["sotbus"]["id"]
    assert desk.sender.command(*OWN, "reply", question, "-", stdin="\n".join(lines))[0] == 0
    assert until(lambda: ended.exists() and ended.read_text()) == "0"
    assert re.findall(r"row \d+", printed.read_text()) == lines
    assert ("stays unread" in printed.read_text()[:1000], unread(agent)) == (bool(left), left)
    assert bool(REST.search(poll(agent))) == bool(left)


@pytest.mark.parametrize(("redirection", "left"), [("", 1), ("> body", 0)])
def test_a_long_body_counts_as_read_only_if_a_file_takes_it(desk, agent, tmp_path, redirection, left):
    ended = tmp_path / "ended"
    words = ("sh", "-c", f"cd {shlex.quote(str(tmp_path))}; {SOTBUS} ask --body sender question {redirection}; :")
    agent.agent.leave_command(ended, tmp_path / "printed", *words, **agent.hook_environ())
    question = json.loads(until(lambda: desk.sender.run("poll", "--json")[1]))["sotbus"]["id"]
    assert desk.sender.command(*OWN, "reply", question, "-", stdin="x" * 20_000)[0] == 0
    until(lambda: ended.exists() and ended.read_text())
    assert unread(agent) == left


def test_a_long_text_is_cut_between_lines(desk, agent):
    lines = [f"step {number} loss 0.123456789" for number in range(400)]
    send(desk, agent.conversation, "\n".join(lines))
    first = poll(agent)
    second = poll(agent, *REST.search(first)[1].split())
    assert second.startswith("note: the message continues")
    assert re.findall(r"step .*", first + second) == lines


@pytest.mark.slow
@pytest.mark.parametrize(
    "stored",
    [line("x" * 40_000), line("\x1b\n" * 4000), line("x", repo="r" * 40_000), line({"a": list(range(9000))})],
    ids=["plain", "escaped", "long field", "not a string"],
)
def test_no_line_exceeds_the_bound(desk, agent, stored):
    inbox(desk, agent).write_text(f"{stored}\nnot json\n{line('next')}\n".replace(", ", ",").replace(": ", ":"))
    assert "1 more message is" in poll(agent)
    until(lambda: poll(agent).endswith("] next\n"))


def test_warnings_count_towards_the_bound(desk, agent):
    inbox(desk, agent).write_text(f"{line('read')}\n" * 9)
    poll(agent)
    inbox(desk, agent).write_text(f"{line('x' * 40_000)}\nnot json\n{line('next')}\n")
    _, out, errors = agent.run("poll")
    assert ("was truncated" in errors, "skipped 1 invalid line" in errors, "1 more message" in out) == (True,) * 3
    assert LIMIT - 600 < len((out + errors).encode()) <= LIMIT


@pytest.mark.never_rerun
@pytest.mark.slow
def test_several_mailboxes_are_shown_once_each_in_order_with_expired_mail_last_on_its_page(desk, agent):
    stored = [line(f"m{number} " + "x" * 380) for number in range(50)]
    stored[1] = line("m1 ", sotbus={"exp": "2026-01-01T00:00:01Z"})
    inbox(desk, agent).write_text("\n".join(stored) + "\n")
    send(desk, agent.conversation, "m50 ")
    pages = [re.findall(r"\] m(\d+) ", poll(agent, "poll", "--wait", "30s")) for _ in range(3)]
    assert pages[0].pop() == "1"
    assert [int(number) for page in pages for number in page] == [0, *range(2, 51)]
    assert unread(agent) == 0


def test_only_the_messages_shown_are_acknowledged(desk, agent):
    ids = [send(desk, agent.conversation, "x" * 6000) for _ in range(2)]
    poll(agent, "poll", "--ack")
    assert [desk.sender.run("message", message_id)[1].split()[0] for message_id in ids] == ["acked", "filed"]


@pytest.mark.parametrize(
    ("program", "words"),
    [
        ("claude", "poll --json | cat"),
        ("claude", "poll --raw > all && cat all"),
        ("claude", "comm poll"),
        ("terminal", "poll"),
    ],
)
def test_programs_files_scripts_and_terminals_get_everything(desk, program, words):
    reader = desk.agent(program)
    reader.join("reader")
    for letter in "ab":
        send(desk, "@reader", letter * 20_000)
    shown = reader.command("sh", "-c", f"{SOTBUS} {words}; :")[1]
    assert "a" * 20_000 in shown
    assert "b" * 20_000 in shown


def test_json_that_goes_straight_to_the_model_comes_in_pages(desk, agent):
    texts = ['"' * 4000, "short", "é" * 3000]
    for text in texts:
        send(desk, agent.conversation, text)
    found = []
    while page := run_in_shell(agent, f"{SOTBUS} poll --json"):
        assert len(json.dumps(page, ensure_ascii=False).encode()) <= LIMIT
        for value in map(json.loads, page.splitlines()):
            found.append((found.pop() if value.get("continued") else "") + value["msg"])
    assert found == texts


@pytest.mark.parametrize("cut", ["head -20", "tail -2"])
def test_a_model_that_cuts_a_poll_is_told_how_to_see_it_again(desk, agent, cut):
    send(desk, agent.conversation, "earlier")
    poll(agent)
    for to, word in ((agent.conversation, "one"), ("@project-vm", "two"), (agent.conversation, "three")):
        send(desk, to, f"report {word}\n" * 50)
    shown = run_in_shell(agent, f"{SOTBUS} poll 2>&1 | {cut}")
    assert "3 new messages" in shown
    send(desk, agent.conversation, "later")
    _, again, _ = agent.run(*AGAIN.search(shown)[1].split())
    assert [again.count(f"report {word}") for word in ("one", "two", "three")] == [50] * 3
    assert ("earlier" in again, "later" in again, unread(agent)) == (False, False, 1)


def test_a_page_that_has_stayed_unread_can_be_seen_again(desk, agent):
    for text in ("one", "two"):
        send(desk, "@project-vm", text)
    command = AGAIN.search(agent.run("poll")[1])[1]
    Path(desk.nodes.folder.cursor("project-vm")).unlink()  # as if the poll had ended at a closed pipe
    assert re.findall(r"\] (\w+)\n", agent.run(*command.split())[1]) == ["one", "two"]
    assert unread(agent) == 2


def test_json_that_a_filter_cuts_is_counted_on_standard_error(desk, agent):
    for text in ("one", "two", "stop"):
        send(desk, agent.conversation, text)
    shown = run_in_shell(agent, f"({SOTBUS} poll --json | cat | sed -n 1p) 2>&1")
    assert ("3 new messages" in shown, "stop" in shown) == (True, False)
    assert "] stop\n" in agent.run(*AGAIN.search(shown)[1].split())[1]
    send(desk, agent.conversation, "four")
    assert json.loads(run_in_shell(agent, f"{SOTBUS} poll --json 2>&1 | cat"))["msg"] == "four"


@pytest.mark.parametrize("text", ["stop", "stop " * 4000], ids=["page", "part"])
def test_a_filter_that_drops_the_first_and_the_last_line_leaves_the_way_to_repeat_them(desk, agent, text):
    send(desk, agent.conversation, text)
    command = "poll"
    while command:
        shown = run_in_shell(agent, f"({SOTBUS} {command} | grep ERROR) 2>&1")
        assert "stop" in agent.run(*AGAIN.search(shown)[1].split())[1]
        command = "".join(re.findall(r"to read on, run 'sotbus (.*)'", shown))
    assert unread(agent) == 0


def test_standard_error_names_the_same_command_as_the_output(desk, agent):
    for text in ("x" * 6000, "word " * 4000, "stop"):
        send(desk, agent.conversation, text)
    command = "poll"
    for _ in range(3):
        _, out, errors = agent.run(*command.split())
        (command,) = re.findall(r"run 'sotbus (poll.*?)'", out)
        assert re.findall(r"run 'sotbus (poll.*?)'", errors) == [command]


@pytest.mark.parametrize("lines", [2, 1000], ids=["page", "parts"])
def test_a_poll_that_leaves_out_carriage_returns_names_the_way_to_the_exact_text(desk, agent, lines):
    send(desk, agent.conversation, "+added\n")
    assert "--body" not in poll(agent)
    send(desk, agent.conversation, "+added\r\n" * lines)
    pages = [poll(agent)]
    while rest := REST.search(pages[-1]):
        pages.append(poll(agent, *rest[1].split()))
    assert all("'sotbus message ID --body'" in page for page in pages)


def test_a_page_with_every_note_is_within_the_bound(desk, agent):
    for text in ("x" * 40_000 + "\r\n.", "one", "two"):
        send(desk, agent.conversation, text)
    poll(agent)
    shown = run_in_shell(agent, f"({SOTBUS} poll | cat) 2>&1")
    notes = ("continues here", "--body", "more messages", "incomplete", "note: 1 part")
    assert [words for words in notes if words not in shown] == []
    assert len(json.dumps(shown).encode()) <= LIMIT


def test_a_poll_that_has_lost_its_agent_says_so_and_reads_nothing(desk, agent):
    send(desk, agent.conversation, "hello")
    ended = desk.nodes.command("poll", env=agent.hook_environ())
    assert (ended.returncode, "in the foreground" in ended.stderr, unread(agent)) == (1, True, 1)


def test_each_part_names_one_command_until_all_mail_is_read(desk, agent):
    send(desk, agent.conversation, "word " * 2000)
    send(desk, agent.conversation, "stop")
    shown = poll(agent)
    while commands := re.findall(r"run 'sotbus (poll.*?)'", shown):
        (command,) = commands
        shown = poll(agent, *command.split())
    assert shown.endswith("] stop\n")


def test_a_part_can_be_seen_again(desk, agent):
    send(desk, agent.conversation, "".join(f"{number}," for number in range(5000)))
    poll(agent)
    _, second, _ = agent.run("poll")
    again = agent.run(*AGAIN.search(second)[1].split())[1]
    assert re.search(r"\] [\d,]+", second)[0] in again
    assert unread(agent) == 1


def test_the_next_conversation_gets_a_long_message_from_its_start(desk, agent):
    text = "".join(f"{number}," for number in range(5000))
    desk.sender.run("comm", "send", "@project-vm", text)
    assert "] 0,1,2," in poll(agent)
    agent.clear(conversation(2))
    assert "] 0,1,2," in poll(agent)


@pytest.mark.slow_variants
@pytest.mark.parametrize("words", [["nonsense"], ["0" * 16 + ".1"], ["0" * 16 + ".1", "--ack"], ["0" * 8 + "+1"]])
@pytest.mark.parametrize("option", ["--rest", "--again"])
def test_an_invalid_part_is_refused_and_reads_nothing(desk, agent, option, words):
    send(desk, agent.conversation, "hello")
    status, out, errors = agent.run("poll", option, *words)
    assert (bool(status), out, "Traceback" in errors, unread(agent)) == (True, "", False, 1)
