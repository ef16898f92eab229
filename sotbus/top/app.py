"""The screen of ``sotbus top``: what it shows, and what the keys do."""

from __future__ import annotations

import asyncio
import sys
import time
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Any, ClassVar

from textual.app import App
from textual.binding import Binding

from sotbus.errors import SotbusError
from sotbus.top import tables
from sotbus.top.tables import Line, name_of
from sotbus.top.widgets import MARGIN, Items, Lines, Prompt, wrapped
from sotbus.wire.message import shown
from sotbus.wire.results import PastMessage, Session

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Hashable, Sequence

    from textual.app import ComposeResult
    from textual.binding import BindingType

    from sotbus.aio import Monitor
    from sotbus.bus.values import Sent
    from sotbus.top.sender import Sender
    from sotbus.wire.results import Overview

SESSIONS, THREADS, FAILURES = "sessions", "threads", "failures"

KEYS = {
    SESSIONS: "↑↓ select  / filter  enter threads  s send  r reply  f failures  q quit",
    THREADS: "↑↓ select  s send  r reply  esc back  q quit",
    FAILURES: "↑↓ scroll  esc back  q quit",
}

RATES_KEPT = 300

EVENT_LINES = 4
"""Lines for recent failures below the sessions. The failures page has all of them."""

IDLE_FACTOR = 4
"""A refresh is followed by a pause at least this many times as long, so that a slow node is not kept busy."""

LONGEST_PAUSE_S = 10.0


class Top(App[None]):
    """:param every_s: the pause between two refreshes."""

    ENABLE_COMMAND_PALETTE = False
    ALLOW_SELECT = False
    AUTO_FOCUS = None
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("up,k", "move(-1)"),
        Binding("down,j", "move(1)"),
        Binding("pageup", "page(-1)"),
        Binding("pagedown", "page(1)"),
        Binding("home", f"move(-{sys.maxsize})"),
        Binding("end", f"move({sys.maxsize})"),
        Binding("slash", "filter"),
        Binding("enter", "threads"),
        Binding("s", "send"),
        Binding("r", "reply"),
        Binding("f", "failures"),
        Binding("escape", "escape"),
        Binding("q", "quit"),
        Binding("ctrl+c", "quit", priority=True),
    ]

    def __init__(self, monitor: Monitor, sender: Sender, every_s: float) -> None:
        super().__init__()
        self.theme = "ansi-dark"  # the terminal's own colours
        self._monitor, self._sender, self._every_s = monitor, sender, every_s
        self._head, self._items, self._foot = Lines(), Items[Any](), Lines()
        self._prompt, self._keys = Prompt(), Lines()
        self._due = asyncio.Event()
        self._overview: Overview | None = None
        self._overview_at = 0.0
        self._trouble: SotbusError | None = None
        self._rates: deque[float] = deque(maxlen=RATES_KEPT)
        self._page = SESSIONS
        self._wanted = ""
        self._opened: Session | None = None  # whose threads are shown
        self._messages: list[PastMessage] | None = None
        self._left_at: Session | None = None  # the selection to return to
        self._status: Sequence[Line] = ()
        self._deliver: Callable[[str], Awaitable[Sent]] | None = None  # set while a message is being written
        self._question = ""
        self._follows = False  # whether the selection stays on its session when the order changes

    def compose(self) -> ComposeResult:
        yield from (self._head, self._items, self._foot, self._prompt, self._keys)

    def on_mount(self) -> None:
        self._draw()
        self.run_worker(self._keep_fresh())

    def on_resize(self) -> None:
        self.call_after_refresh(self._draw)

    async def _keep_fresh(self) -> None:
        while True:
            self._due.clear()
            begun = time.monotonic()
            try:
                self._take(await self._monitor.overview())
                await self._read_threads()
            except SotbusError as error:
                self._trouble = error
            self._draw()
            slow_s = min(LONGEST_PAUSE_S, IDLE_FACTOR * (time.monotonic() - begun))
            with suppress(TimeoutError):
                await asyncio.wait_for(self._due.wait(), max(self._every_s, slow_s))

    def _take(self, overview: Overview) -> None:
        before, now = self._overview, time.monotonic()
        if before is not None and before.pid == overview.pid:
            self._rates.append(max(0, overview.messages - before.messages) / (now - self._overview_at))
        self._overview, self._overview_at, self._trouble = overview, now, None

    async def _read_threads(self) -> None:
        opened = self._opened
        if opened is None:
            return
        try:
            messages = tables.in_threads(await self._monitor.history(opened.address))
            if opened is not self._opened:
                return
            is_first = self._messages is None
            self._messages = messages
            self._draw()
            if is_first:
                self.call_after_refresh(self._items.move, sys.maxsize)
            if self._is_me(opened) and (unread := sum(one.unread for one in messages)):
                await self._sender.mark_read(unread)
        except SotbusError as error:
            self._status = _error_lines(error)

    def _is_me(self, one: Session) -> bool:
        return one.local and bool(one.handle) and one.handle == self._sender.handle

    def _me(self) -> Session | None:
        return next(filter(self._is_me, self._overview.sessions), None) if self._overview else None

    # Drawing

    def _draw(self) -> None:
        overview, width = self._overview, self.size.width
        title = f"sotbus top  {tables.headline(overview)}" if overview else "sotbus top"
        head = [Line(title, "bold")]
        foot: list[Line] = []
        if self._trouble is not None:
            since = f"NOT UPDATED for {tables.age(time.monotonic() - self._overview_at)}: " if overview else ""
            head += wrapped(_error_lines(self._trouble, since), width)
        elif overview is not None:
            head += [Line(tables.traffic_line(list(self._rates), width)), Line(tables.links_line(overview.links))]
        if overview is not None:
            draw = {SESSIONS: self._sessions, THREADS: self._threads, FAILURES: self._failures}[self._page]
            heading, foot = draw(overview)
            head += [Line("─" * width, "dim"), Line(" " * MARGIN + heading.text, heading.style)]
        self._head.show(*head)
        status = [*wrapped(self._status, width)[:4], *([Line(self._question, "bold")] if self._question else ())]
        self._foot.show(*foot, *status)
        prompt_keys = "enter send  esc cancel" if self._deliver else "enter keep the filter  esc clear it"
        self._keys.show(Line(prompt_keys if self._question else KEYS[self._page], "reverse"))

    def _sessions(self, overview: Overview) -> tuple[Line, list[Line]]:
        if (me := self._me()) is not None:
            me.update(summary="(you)", why="press r to read it and reply" if me.unread else "", hint="")
        sessions, width = tables.in_order(overview.sessions, self._wanted), self.size.width
        table = tables.Table(sessions, width)
        self._items.show(sessions, (1 + bool(one.why) for one in sessions), table.lines, lambda one: one.address)
        if not self._follows:
            self._items.move(-sys.maxsize)
        one = self._items.selected
        if one is None:
            about = [
                Line("No session matches." if self._wanted else "No sessions. Start an agent, or run 'sotbus join'.")
            ]
        else:
            label = one.label if one.label != one.handle else ""
            about = [Line(shown(f"{one.address}  {label}"))]
            for text in filter(None, (one.summary, one.hint and f"hint: {one.hint}")):
                about += wrapped([Line(shown(text))], width)[:2]
        now_s = time.time()
        events = [line for event in overview.events[:EVENT_LINES] for line in tables.event_lines(event, now_s)]
        filtered = f"filter: {shown(self._wanted)} ({len(sessions)} of {len(overview.sessions)}; esc clears)"
        rules = (
            _rule(filtered if self._wanted else "", width),
            _rule(f"Recent failures ({len(overview.events)})", width),
        )
        return table.heading, [rules[0], *about, *([rules[1], *events[:EVENT_LINES]] if events else ())]

    def _threads(self, overview: Overview) -> tuple[Line, list[Line]]:
        assert self._opened is not None
        messages = self._messages or []
        mentioned = {address for one in messages for address in (one.to, one.sender)}
        names = {one.address: f"{name_of(one)} on {one.box}" for one in overview.sessions if one.address in mentioned}
        lines = [tables.message_lines(one, names) for one in messages]
        self._show_wrapped(messages, lines, lambda one: (one.id, one.at, one.text))
        note = "" if self._is_me(self._opened) else "; reading here does not mark them read"
        count = "loading" if self._messages is None else f"latest {len(messages)}" if messages else "no messages"
        return Line(f"Threads of {name_of(self._opened)} ({count}{note * bool(messages)})", "bold"), []

    def _failures(self, overview: Overview) -> tuple[Line, list[Line]]:
        now_s, events = time.time(), overview.events
        lines = [tables.event_lines(one, now_s) for one in events]
        lines += ([Line(tables.links_line([link]))] for link in overview.links)
        self._show_wrapped(range(len(lines)), lines, int)
        return Line(f"Recent failures ({len(events)}) and links", "bold"), []

    def _show_wrapped(self, items: Sequence[Any], lines: list[list[Line]], key_of: Callable[[Any], Hashable]) -> None:
        fitted = [wrapped(several, self._items.text_width) for several in lines]
        by_key = dict(zip(map(key_of, items), fitted, strict=True))
        self._items.show(items, (len(by_key[key_of(one)]) for one in items), lambda one: by_key[key_of(one)], key_of)

    # Keys

    def check_action(self, action: str, parameters: tuple[object, ...]) -> bool:  # noqa: ARG002
        return self._deliver is None or action in ("escape", "quit")

    def action_move(self, lines: int) -> None:
        self._follows = True
        self._items.move(lines)
        self._say()

    def action_page(self, pages: int) -> None:
        self.action_move(pages * self._items.size.height)

    def action_filter(self) -> None:
        if self._page == SESSIONS:
            self._ask("Filter by name, box, harness, state, summary or 'unread':", self._wanted)

    def action_threads(self) -> None:
        if not isinstance(one := self._items.selected, Session):
            return
        if one.local:
            self._turn_to(THREADS, one)
        else:
            self._say(Line(f"The mail of {name_of(one)} is on {shown(one.box)}; run 'sotbus top' there to read it."))

    def action_failures(self) -> None:
        self._turn_to(FAILURES)

    def action_escape(self) -> None:
        if self._deliver is None and self._page != SESSIONS:
            self._turn_to(SESSIONS)
            return
        if self._deliver is None:
            self._wanted = ""
        self._close_prompt()

    def action_send(self) -> None:
        if isinstance(one := self._opened or self._items.selected, Session):
            self._write_to(one.address, f"Send to {name_of(one)} on {shown(one.box)}:")

    def action_reply(self) -> None:
        """Reply to the selected message. On the page of sessions, open the user's own mail first."""
        one = self._items.selected
        if self._opened is None:
            if (me := self._me()) is None:
                self._say(Line("You have no mail. Press s to write to the selected session."))
            else:
                self._turn_to(THREADS, me)
        elif not isinstance(one, PastMessage) or one.to:
            self._say(Line("Select a message that this session received, or press s to write to the session."))
        elif one.id and self._is_me(self._opened):
            self._ask(f"Reply to {shown(one.from_)}:", deliver=lambda text: self._sender.reply(one.id, text))
        else:  # only its recipient may add to a thread
            self._write_to(one.sender or one.from_, f"New message from you to {shown(one.from_)}:")

    def on_input_changed(self) -> None:
        if self._question and self._deliver is None:
            self._wanted, self._follows = self._prompt.text, False
            self._draw()

    def on_input_submitted(self) -> None:
        if self._deliver is None:
            self._wanted = self._prompt.text
            self._close_prompt()
        elif self._prompt.text.strip() and not self._prompt.disabled:
            self._prompt.disabled = True
            self._say(Line("Sending..."))
            self.run_worker(self._send(self._deliver, self._prompt.text))

    async def _send(self, deliver: Callable[[str], Awaitable[Sent]], text: str) -> None:
        """A message that fails stays in the prompt."""
        try:
            sent = await deliver(text)
        except SotbusError as error:
            self._prompt.disabled = False
            if self._deliver is deliver:
                self._prompt.focus()
            self._say(*_error_lines(error, "FAILED: "))
        else:
            self._prompt.disabled = False
            self._close_prompt()
            self._say(Line(shown(f"{sent.outcome} -> {sent.to}"), "green"))
        self._due.set()

    def _write_to(self, address: str, question: str) -> None:
        self._ask(question, deliver=lambda text: self._sender.send(address, text))

    def _ask(self, question: str, text: str = "", deliver: Callable[[str], Awaitable[Sent]] | None = None) -> None:
        if self._prompt.disabled:
            return  # a send is under way
        self._question, self._deliver, self._follows = question, deliver, True
        self._prompt.value, self._prompt.display = text, True
        self._prompt.cursor_position = len(text)
        self.screen.set_focus(self._prompt)
        self._say()

    def _close_prompt(self) -> None:
        self._question, self._deliver, self._prompt.display = "", None, False
        self.screen.set_focus(None)
        self._say()

    def _turn_to(self, page: str, opened: Session | None = None) -> None:
        if self._page == SESSIONS:
            self._left_at = self._items.selected
        self._page, self._opened, self._messages = page, opened, None
        back_to = [self._left_at] if page == SESSIONS and self._left_at is not None else []
        self._items.show([], (), lambda _: (), id)
        self._items.show(back_to, (1 for _ in back_to), lambda _: [Line("")], lambda one: one.address)
        self._follows = True
        self._say()
        self.call_after_refresh(self._items.move, 0)
        self._due.set()

    def _say(self, *status: Line) -> None:
        self._status = status
        self._draw()


def _rule(title: str, width: int) -> Line:
    return Line(f"── {title} ".ljust(width, "─") if title else "─" * width, "dim")


def _error_lines(error: SotbusError, prefix: str = "") -> list[Line]:
    hint = [Line(shown(f"hint: {error.hint}"))] if error.hint else []
    return [Line(shown(f"{prefix}{error}"), "bold red"), *hint]
