"""The screen of ``sotbus top`` at 80 x 24, driven by Textual's pilot against real nodes."""

import asyncio
import functools
import json
import signal
import time
from contextlib import asynccontextmanager

import pytest
from support.bus.bus import enter
from support.jobs import listed, until_notice
from support.world import WAIT_S
from textual import events

from sotbus.admin.doctor.checks.jobs import judge
from sotbus.cli.screen.app import KEYS, ScreenPage, Top
from sotbus.cli.screen.client import TopClient
from sotbus.cli.screen.inbox import InboxSender
from sotbus.cli.screen.sender import UserSender
from sotbus.client.inbox import InboxClient
from sotbus.wire.results import Job

HOSTILE = "[bold red]x[/] [@click=app.quit]y[/] [/oops] \x1b]0;t\x07 \u202e"
ESCAPED = r"[bold red]x[/] [@click=app.quit]y[/] [/oops] \x1b]0;t\x07 \u202e"


def with_asyncio(test):
    @functools.wraps(test)
    def run(*arguments, **named):
        asyncio.run(test(*arguments, **named))

    return run


class Screen:
    def __init__(self, pilot):
        self.pilot, self.press = pilot, pilot.press

    def lines(self):
        screen = self.pilot.app.screen
        screen._refresh_layout()  # else a widget that has just grown is drawn with its old height
        return [strip.text.rstrip() for strip in screen._compositor.render_strips()]

    async def shows(self, *texts, without=()):
        """Wait until the screen has each text and none of the others; returns it."""
        deadline = time.monotonic() + WAIT_S
        while True:
            screen = "\n".join(self.lines())
            if all(text in screen for text in texts) and not any(text in screen for text in without):
                return screen
            assert time.monotonic() < deadline, f"{texts} without {without} not in:\n{screen}"
            await asyncio.sleep(0.02)

    async def enter(self, text):
        self.pilot.app.post_message(events.Paste(text))
        await self.pilot.pause()
        await self.press("enter")

    async def select(self, name):
        await self.press("slash")
        await self.enter(name)
        await self.shows(f"> {name}", f"filter: {name}")


@asynccontextmanager
async def top(*, inbox=False):
    sender = UserSender("top-vm")
    try:
        async with Top(TopClient(), InboxSender(TopClient()) if inbox else sender, 0.1).run_test(
            size=(80, 24)
        ) as pilot:
            yield Screen(pilot)
    finally:
        await sender.aclose()


@pytest.fixture
def boxes(linked, monkeypatch):
    """Two linked nodes. This process is on the first one."""
    here, there = linked
    enter(here, monkeypatch)
    monkeypatch.setattr("sotbus.cli.screen.app.IDLE_FACTOR", 1)
    return here, there


@pytest.mark.quick
@with_asyncio
async def test_everything_fits_one_screen_and_is_said_in_words(boxes):
    here, there = boxes
    api, web, _ = here.agent("api"), here.agent("web"), there.agent("train", harness="pi")
    web.ok("status", "blocked", "may I deploy?")
    async with top() as screen:
        await screen.shows("peak 0.0", "@train")
        api.send("web")
        assert "█" in (await screen.shows("Traffic", without=["peak 0.0"])).splitlines()[1]
        api.send("3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90")
        texts = "api -> 3f2b8c1e…: ", "└ not woken", "Recent failures (1)", "hint: ", KEYS[ScreenPage.SESSIONS]
        lines = (await screen.shows(*texts)).splitlines()
    assert len(lines) == 24
    assert lines[0] == "sotbus top  3 sessions: 0 working, 1 blocked, 1 with unread mail"
    assert lines[2].startswith("Links    ann.gpu up ")
    assert lines[2].endswith(" ms")
    assert lines[5].split()[:6] == [">", "@web", "vm", "claude", "blocked", "1"]
    assert "may I deploy?" in lines[5]
    assert [line.split()[:5] for line in lines[9:11]] == [
        ["@train", "gpu", "pi", "idle", "0"],
        ["└", "it", "cannot", "be", "woken"],
    ]
    assert lines[-1] == KEYS[ScreenPage.SESSIONS]
    assert "top-vm" not in here.registry()["agents"], "watching joins nothing"


@pytest.mark.slow
@with_asyncio
async def test_needs_come_first_and_leave_room_for_the_sessions(boxes):
    for site in boxes:
        agent = site.agent(f"at-{site.host}")
        for _ in range(4):
            agent.ok("run", "--name", HOSTILE, "--", "false")
    async with top() as screen:
        lines = (await screen.shows("Needs you: 8 (n: ", " more)", "@at-vm", KEYS[ScreenPage.SESSIONS])).splitlines()
        assert (lines[0][:9], lines[1][:3], lines[2][:-1]) == ("Needs you", "gpu", "    sotbus jobs log gpu:")
        assert ESCAPED[:40] in lines[1]
        await screen.press("n", "end")
        await screen.shows("    sotbus jobs", "exit status 1", without=["@at-vm"])


@pytest.mark.slow
@with_asyncio
async def test_the_filter_narrows_the_list_and_escape_clears_it(boxes):
    here, there = boxes
    here.agent("api"), there.agent("squirrel")
    async with top() as screen:
        await screen.shows("@api", "@squirrel")
        await screen.press("slash", "s", "q")  # as text, not as commands
        await screen.shows("> @squirrel", without=["@api"])
        await screen.press("enter", "enter")
        await screen.shows("filter: sq (1 of 4", "run 'sotbus on gpu top'")
        await screen.press("escape")
        await screen.shows("@api", "> @squirrel")
        await screen.press("slash", "z", "enter", "s", "r", "enter", "down")
        await screen.shows("No session matches.")
        await screen.press("escape")
        await screen.shows("@api", "@squirrel", without=["filter:"])


@pytest.mark.slow
@with_asyncio
async def test_the_selection_stays_on_its_session_when_the_order_changes(boxes):
    here, _ = boxes
    here.join(*(f"s{number:02}" for number in range(30)))
    async with top() as screen:
        await screen.shows("@s00", without=["@s29"])
        await screen.press("end", "up", "s")  # the other box's inbox is last
        await screen.shows("> @s29", "Send to")  # the prompt takes lines from the list
        await screen.press("escape", "up")
        await screen.shows("> @s28")
        here.amend("s29", state="blocked")
        await screen.shows("1 blocked", "> @s28")
        await screen.press("enter")
        await screen.shows("Threads of @s28 (no messages)")
        await screen.press("escape")
        await screen.shows("> @s28")
        await screen.press("home")
        await screen.shows("> @s29")


@pytest.mark.slow
@with_asyncio
async def test_threads_show_both_directions_and_move_no_cursor(boxes):
    here, there = boxes
    api, web, train = here.agent("api"), here.agent("web"), there.agent("train")
    asked = api.send("train@gpu", "which checkpoint?")
    web.ok("send", "@api", "plain mail")
    train.ok("reply", asked["id"], "step 4200")
    api.send(web.id, "no reply yet")
    async with top() as screen:
        await screen.select("@api")
        await screen.press("enter")
        text = await screen.shows("latest 4")
        assert text.count("[unread]") == 2
        bodies = [line.partition("│ ")[2].strip() for line in text.splitlines() if "│" in line]
        assert bodies[bodies.index("which checkpoint?") + 1] == "step 4200"
        await screen.shows(
            "to train@ann.gpu", "reply from @train on gpu", "to @web on vm", "from @web", "│ no reply yet"
        )
    assert sorted(line["msg"] for line in api.mail()) == ["plain mail", "step 4200"]


@pytest.mark.slow
@with_asyncio
async def test_a_long_message_can_be_read_to_its_end(boxes):
    here, _ = boxes
    api = here.agent("api")
    api.ok("send", "@api", "first")
    api.ok("send", "@api", "\n".join(["日本語" * 30, *(f"line {number}." for number in range(60)), "x" * 20_000]))
    async with top() as screen:
        await screen.shows("> @api")
        await screen.press("enter")
        await screen.shows("line 0.")
        await screen.press("end")
        await screen.shows("more characters; 'sotbus log' shows all")
        await screen.press("home")
        text = await screen.shows("│ first", "line 0.")
        assert text.count("日") == 30
        await screen.press("pagedown", "pagedown")
        await screen.shows("line 25.", without=["│ first"])


@with_asyncio
async def test_send_then_reply_to_the_answer_in_its_thread(boxes):
    _, there = boxes
    train = there.agent("train")
    async with top() as screen:
        await screen.shows("> @train")
        await screen.press("r")
        await screen.shows("You have no mail")
        await screen.press("s")
        await screen.shows("Send to @train on gpu:", "enter send  esc cancel")
        await screen.enter("how far?\r\n\t[b]two[/b]↵")
        await screen.shows("delivered -> @train on gpu")
        (asked,) = train.mail()
        assert (asked["msg"], asked["sotbus"]["origin"]["label"]) == ("how far?\n\t[b]two[/b]↵", "top-vm")
        answer = train.json("reply", asked["sotbus"]["id"], "half way")
        await screen.shows("(you)", "press r to open your mail")
        await screen.press("r")
        await screen.shows("│ half way", ">   20", without=["unread]"])
        await screen.press("s")
        await screen.shows("This is your own mail")
        await screen.press("r")
        await screen.shows("Reply to @train on gpu:")
        await screen.enter("thanks")
        await screen.shows("delivered ->", "│ thanks")
        (thanks,) = train.mail()
        assert (thanks["sotbus"]["re"], thanks["sotbus"]["thread"]) == (answer["id"], asked["sotbus"]["id"])
        await screen.press("escape")
        await screen.shows("0 with unread mail")


@pytest.mark.slow
@with_asyncio
async def test_answering_another_sessions_mail_is_a_new_message_in_the_users_own_name(boxes):
    here, _ = boxes
    api, web = here.agent("api"), here.agent("web")
    here.agent("top-vm")  # as a second copy of top would
    web.send(api.id, "may I?")
    async with top() as screen:
        await screen.select("@api")
        await screen.press("enter")
        await screen.shows("│ may I?")
        await screen.press("r")
        await screen.shows("New message from you to @web on vm:")
        await screen.enter("yes")
        await screen.shows("delivered ->")
    (line,) = web.mail()
    assert (line["from"], line["msg"], line["sotbus"].get("re")) == ("top-vm-2", "yes", None)


@pytest.mark.slow
@with_asyncio
async def test_it_survives_a_node_restart_and_a_failed_send_keeps_its_text(boxes):
    here, _ = boxes
    api = here.agent("api")
    async with top() as screen:
        await screen.shows("> @api")
        here.process.end()
        await screen.shows("NOT UPDATED", "the node is not running", "hint: ", "> @api")
        await screen.press("s")
        await screen.enter("precious words")
        await screen.shows("FAILED -> @api", "precious words")
        here.start()
        here.until_linked()
        await screen.shows("Traffic", without=["NOT UPDATED"])
        await screen.press("enter")
        await screen.shows("delivered ->")
    assert [line["msg"] for line in api.mail()] == ["precious words"]


@pytest.mark.slow
@with_asyncio
async def test_escapes_and_markup_are_plain_text_on_every_page(boxes):
    here, _ = boxes
    api, marked = here.agent("api"), here.agent(label="[b]lab[/]")
    here.amend("api", summary=HOSTILE)
    marked.send("api", HOSTILE)
    marked.send("[red]who")
    async with top() as screen:
        pages = [await screen.shows(ESCAPED, "[b]lab[/] ", "[b]lab[/] -> [red]who")]
        await screen.press("enter")
        pages.append(await screen.shows(f"│ {ESCAPED}", "from [b]lab[/]"))
        await screen.press("r")
        pages.append(await screen.shows("New message from you to [b]lab[/]"))
        await screen.press("escape", "f")
        pages.append(await screen.shows("[b]lab[/] -> [red]who", "and links"))
    assert all(line.isprintable() for page in pages for line in page.splitlines())
    assert len(api.mail()) == 1


@pytest.mark.slow
@with_asyncio
async def test_any_terminal_size_can_be_drawn(boxes):
    here, _ = boxes
    here.agent("api").send("api", "a message of some length")
    async with top() as screen:
        await screen.shows("> @api")
        for key in ("down", "enter", "f", "escape"):
            await screen.press(key)
            for size in ((1, 1), (10, 4), (200, 60), (80, 24)):
                await screen.pilot.resize_terminal(*size)
        await screen.shows("@api", KEYS[ScreenPage.SESSIONS])
        screen.pilot.app._resize_timer = screen.pilot.app.set_timer(3600)  # as if Textual had skipped it
        await screen.pilot.resize_terminal(100, 24)
        await screen.shows("─" * 100)


@pytest.mark.never_rerun
@pytest.mark.slow
@with_asyncio
async def test_own_mail_is_read_only_once_all_of_it_has_been_on_the_screen(boxes):
    here, _ = boxes
    api = here.agent("api")
    async with top() as screen:
        await screen.shows("> @api")
        await screen.press("s", "x", "enter")
        await screen.shows("(you)")
        for number in range(12):
            api.ok("send", "@top-vm", f"news {number}.")
        await screen.shows("   12 ")
        await screen.press("r")
        await screen.shows("12 unread", "news 0.", without=["news 11."])
        api.ok("send", "@top-vm", "the last")
        await screen.shows("13 unread", without=["the last"])
        await screen.press("end")
        await screen.shows("the last", "(latest 14)")


@pytest.mark.slow
@with_asyncio
async def test_equal_messages_are_told_apart(boxes):
    here, _ = boxes
    here.agent("docs")
    with here.inbox("docs").open("a") as file:
        for sender in ("api", "web", "web"):
            print(json.dumps({"from": sender, "to": "docs", "msg": "done", "ts": "2026-01-01T00:00:00Z"}), file=file)
    async with top() as screen:
        await screen.shows("> @docs")
        await screen.press("enter")
        await screen.shows("from @api", "> 2026-01-01T00:00:00Z from @web")
        await screen.press("up", "up", "r")
        await screen.shows("New message from you to @api:")


@pytest.mark.slow
@with_asyncio
async def test_a_silent_node_is_reported_and_quitting_does_not_drop_a_message(boxes, monkeypatch):
    here, _ = boxes
    api = here.agent("api")
    monkeypatch.setattr("sotbus.cli.screen.app.WAITING_S", 0.1)
    async with top() as screen:
        await screen.shows("> @api")
        await screen.press("s", "a", "enter")
        await screen.shows("delivered ->")
        here.process.tell(signal.SIGSTOP)
        try:
            await screen.shows("NOT UPDATED", "waiting for the node")
            await screen.press("s", "b", "enter", "q")
            await screen.shows("still being sent")
        finally:
            here.process.tell(signal.SIGCONT)
        await screen.shows("delivered ->")
    assert [line["msg"] for line in api.mail()] == ["a", "b"]


@pytest.mark.slow
@with_asyncio
async def test_the_person_follows_the_feed_pauses_agents_and_gets_a_late_reply(federation, monkeypatch):
    here = federation.site("ann.vm")
    federation.star(here, federation.site("ann.gpu"))
    federation.start()
    enter(here, monkeypatch)
    api, web = here.agent("api"), here.agent("web")
    web.ok("comm", "send", "@api", "plain\nmail")
    asked = api.send("human", "may I deploy?")
    async with top(inbox=True) as screen:
        await screen.shows("> human", "(you)", "web (unverified) -> api │ plain ↵ mail", "api -> human │ may I deploy?")
        await screen.press("r")
        await screen.shows("Threads of human (latest 1)", "from @api on vm")
        await screen.press("r")
        await screen.enter("yes")
        await screen.shows("delivered -> @api")
        await screen.press("m")
        await screen.shows("Messages of this box (latest 3)", "human -> api │ yes")
        api.send(web.id, HOSTILE)
        assert ESCAPED in await screen.shows("(latest 4)", f"\n│ {ESCAPED}")
        await screen.press("enter")
        await screen.shows("Threads of @web")

        await screen.press("escape")
        await screen.select("human")
        await screen.press("p")
        await screen.shows("human is an inbox")
        await screen.press("escape")
        await screen.select("@api")
        await screen.press("p")
        await screen.shows("paused api", ", 1 paused", "└ paused by its user", "sotbus resume api")
        await screen.press("P")
        await screen.shows("paused api, web", ", 2 paused")
        await screen.press("u")
        await screen.shows("resumed api", ", 1 paused", without=["└ paused"])
        await screen.press("U")
        await screen.shows("resumed api, web", without=["paused"])
    _, answer = api.mail()
    assert (answer["sotbus"]["re"], answer["sotbus"]["origin"]["proof"]) == (asked["id"], "person")
    assert api.json("reply", answer["sotbus"]["id"], "deployed")["outcome"] == "delivered"
    assert [mail.text for mail in (await TopClient().inbox(InboxClient.unread)).messages] == ["deployed"]
    assert "top-vm" not in here.registry()["agents"]


@pytest.mark.slow
@with_asyncio
async def test_the_person_dismisses_an_ended_agent_and_doctor_agrees(federation, monkeypatch, gated):
    here = federation.site("ann.vm")
    federation.star(here, federation.site("ann.gpu"))
    federation.start()
    enter(here, monkeypatch)
    api, web = here.agent("api"), here.agent("web")
    gated(api).finish()
    until_notice(web, 1, "unread")
    async with top() as screen:
        await screen.shows("@api")
        await screen.select("@api")
        await screen.press("d")
        await screen.shows("is not an ended agent")
        await screen.press("escape", "slash")
        await screen.enter("parked")
        api.end()
        await screen.shows("(1 of ")
        await screen.press("d")
        await screen.shows("dismissed api; kept: 1 job result")
    job = Job(listed(web)[1])
    assert (job.notice, judge([job], time.time() + 3600).remedy) == ("unread", "")
    done = here.command("human", "dismiss", "--json", "web", "api")
    refusal, repeated = map(json.loads, done.stdout.splitlines())
    assert (done.returncode != 0, refusal["name"], repeated["subject"]) == (True, "web", api.id)
