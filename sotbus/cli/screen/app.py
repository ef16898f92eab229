"""The screen of ``sotbus top``: its state, its refreshes and its keys."""

from __future__ import annotations

import asyncio
import signal
import sys
import time
from collections import deque
from contextlib import suppress
from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar

from textual.app import App
from textual.binding import Binding

from sotbus.cli import caller
from sotbus.cli.screen import needs, pages, tables
from sotbus.cli.screen.driver import Driver
from sotbus.cli.screen.pages import ListEntry, error_lines
from sotbus.cli.screen.prompt import LineEditor
from sotbus.cli.screen.tables import StyledLine, display_name
from sotbus.cli.screen.widgets import MARGIN, Items, Lines, wrapped
from sotbus.client.pausing import changed_names
from sotbus.errors import SotbusError
from sotbus.wire.actions import PauseAction
from sotbus.wire.activity import Activity
from sotbus.wire.boxes import is_plain_word
from sotbus.wire.message import shown
from sotbus.wire.needs import NeedKind
from sotbus.wire.results import PastMessage, SessionRow

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Hashable, Iterable, Sequence

    from textual import events
    from textual.app import ComposeResult
    from textual.binding import BindingType

    from sotbus.bus.values import Sent
    from sotbus.cli.screen.client import TopClient
    from sotbus.cli.screen.inbox import InboxSender
    from sotbus.cli.screen.sender import UserSender
    from sotbus.wire.results import Need, Overview, SendResult


class ScreenPage(StrEnum):
    """The pages between which the screen switches."""

    SESSIONS = "sessions"
    THREADS = "threads"
    FEED = "feed"
    FAILURES = "failures"
    NEEDS = "needs"


KEYS = {
    ScreenPage.SESSIONS: "↑↓ select  / filter  enter threads  s send  r reply  f failures  q quit",
    ScreenPage.THREADS: "↑↓ select  s send  r reply  esc back  q quit",
    ScreenPage.FEED: "↑↓ select  end follow  enter threads  esc back  q quit",
    ScreenPage.FAILURES: "↑↓ scroll  esc back  q quit",
    ScreenPage.NEEDS: "↑↓ select  d dismiss  esc back  q quit",
}

MORE_KEYS = "m feed  p pause  u resume  P pause all  U resume all  n needs you  d dismiss"
"""The other line of keys below the list of sessions."""

PAGE_KEYS = {"m": ScreenPage.FEED, "f": ScreenPage.FAILURES, "n": ScreenPage.NEEDS}

PAUSE_KEYS = {"p": PauseAction.PAUSE, "P": PauseAction.PAUSE, "u": PauseAction.RESUME, "U": PauseAction.RESUME}

FEED_KEPT_S = 10.0
"""Seconds after which the feed is read again even if the node's message counter, which can miss mail, is unchanged."""

RATES_KEPT = 300

MIN_LIST_LINES = 4
"""Number of lines that the needs leave for the list of sessions."""

IDLE_FACTOR = 4
"""Minimum ratio of the pause after a screen refresh to the time that the refresh took, so that a slow node can rest."""

LONGEST_PAUSE_S = 10.0

WAITING_S = 6.0
"""Seconds without a response before the screen says that it is waiting for the node.

It is longer than the delay that an unresponsive linked node causes.
"""

PROMPT_CHARACTERS = 200

LAST_SENDS_S = 5.0
"""How long ``sotbus top`` waits for unfinished sends before it exits after a signal."""


class Top(App[int]):
    """The Textual app of ``sotbus top``. Its result is the exit status.

    ``every_s`` is the pause between refreshes. ``sending`` holds the messages that are being sent. ``failed`` holds the
    messages that could not be sent, until they are put back into the input line.
    """

    ENABLE_COMMAND_PALETTE = False
    ALLOW_SELECT = False
    AUTO_FOCUS = None
    BINDINGS: ClassVar[list[BindingType]] = [Binding("ctrl+c,ctrl+q", "leave", priority=True)]

    def __init__(self, monitor: TopClient, sender: UserSender | InboxSender, every_s: float) -> None:
        super().__init__(Driver, ansi_color=True)  # else NO_COLOR turns the terminal's default colours black
        self.theme = "ansi-dark"
        self.sending: list[LineEditor] = []
        self.failed: list[LineEditor] = []
        self.is_hung_up = False
        self._signals: asyncio.Queue[int] = asyncio.Queue()
        self._monitor, self._sender, self._every_s = monitor, sender, every_s
        self._head, self._items, self._foot = Lines(), Items[Any](), Lines()
        self._due = asyncio.Event()
        self._pausing = asyncio.Lock()  # keeps a pause and a resume in the order of their keys
        self._overview: Overview | None = None
        self._overview_at = 0.0
        self._trouble: SotbusError | None = None
        self._rates: deque[float] = deque(maxlen=RATES_KEPT)
        self._counted = 0, 0, 0.0  # the node's pid, its counter, and when that was read
        self._page = ScreenPage.SESSIONS
        self._wanted = ""
        self._left_at: Hashable = None  # the selection to return to
        self._opened: SessionRow | None = None  # the session whose threads are shown
        self._messages: list[PastMessage] | None = None
        self._feed: list[PastMessage] | None = None
        self._feed_version: object = None
        self._seen: set[Hashable] = set()  # the keys of the messages that have been on the screen
        self._status: Sequence[StyledLine] = ()
        self._prompt: LineEditor | None = None

    def compose(self) -> ComposeResult:
        yield from (self._head, self._items, self._foot)

    def on_mount(self) -> None:
        self._draw()
        self.run_worker(self._keep_fresh())
        self.run_worker(self._exit_at_signal())

    def end(self, number: int) -> None:
        """Make the app quit because signal ``number`` was received. It may be called before or after the app runs."""
        self.is_hung_up |= number == signal.SIGHUP
        self._signals.put_nowait(number)

    def on_hung_up(self) -> None:
        self.end(signal.SIGHUP)

    async def _exit_at_signal(self) -> None:
        number = await self._signals.get()
        deadline = time.monotonic() + LAST_SENDS_S
        while self.sending and time.monotonic() < deadline:
            await asyncio.sleep(0.05)
        self.exit(128 + number)

    def on_resize(self, event: events.Resize) -> None:
        # Textual passes it on from a timer. On a busy machine it can skip that, and then passes on no later one.
        for screen in self.screen_stack:
            screen.post_message(type(event)(event.size, event.virtual_size))
        self.call_after_refresh(self._draw)

    async def _keep_fresh(self) -> None:
        while True:
            self._due.clear()
            begun, waiting = time.monotonic(), self.set_interval(WAITING_S, self._still_waiting)
            try:
                self._take(await self._monitor.overview())
                await self._read_threads()
                await self._read_feed()
            except SotbusError as error:
                self._trouble = error
            waiting.stop()
            self._draw()
            slow_s = min(LONGEST_PAUSE_S, IDLE_FACTOR * (time.monotonic() - begun))
            with suppress(TimeoutError):
                await asyncio.wait_for(self._due.wait(), max(self._every_s, slow_s))

    def _still_waiting(self) -> None:
        self._trouble = self._trouble or SotbusError("waiting for the node")
        self._draw()

    def _take(self, overview: Overview) -> None:
        now, (pid, count, at) = time.monotonic(), self._counted
        # Skip short intervals, in which a single message would look like a high rate.
        if overview.pid != pid or now - at >= self._every_s:
            if overview.pid == pid:
                self._rates.append(max(0, overview.messages - count) / (now - at))
            self._counted = overview.pid, overview.messages, now
        self._overview, self._overview_at, self._trouble = overview, now, None

    async def _read_threads(self) -> None:
        opened = self._opened
        if opened is None:
            return
        try:
            messages = await self._monitor.history(opened.address)
            messages = tables.in_threads(await self._sender.complete(messages) if self._is_me(opened) else messages)
            if opened is not self._opened:
                return
            is_first, self._messages = self._messages is None, messages
            self._draw()
            if is_first and (entries := self._items.items):
                unread = (entry for entry in entries if entry.message.unread and self._is_me(opened))
                self._items.chosen = next(unread, entries[-1]).key
                self.call_after_refresh(self._reveal)
            else:
                self._note_seen()
        except SotbusError as error:
            self._status = error_lines(error)

    async def _read_feed(self) -> None:
        """Fetch the feed if it is on the screen and may have changed."""
        overview = self._overview
        assert overview is not None
        version = overview.pid, overview.messages, len(overview.sessions), time.monotonic() // FEED_KEPT_S
        has_room = self._page == ScreenPage.SESSIONS and len(self._items.items) < self.size.height
        if version == self._feed_version or not (has_room or self._page == ScreenPage.FEED):
            return
        try:
            self._feed, self._feed_version = await self._monitor.feed(), version
        except SotbusError as error:
            if self._page == ScreenPage.FEED:  # a failure of the feed need not disturb the list of sessions
                self._status = error_lines(error)

    def _is_me(self, session: SessionRow) -> bool:
        return self._sender.owns(session)

    def _me(self) -> SessionRow | None:
        return next(filter(self._is_me, self._overview.sessions), None) if self._overview else None

    # Drawing

    def _draw(self) -> None:
        overview, width = self._overview, self.size.width
        title = f"sotbus top  {tables.headline(overview)}" if overview else "sotbus top"
        head = [StyledLine(title if len(title) <= width else title.removeprefix("sotbus top  "), "bold")]
        foot: list[StyledLine] = []
        if self._trouble is not None:
            since = f"NOT UPDATED for {tables.age(time.monotonic() - self._overview_at)}: " if overview else ""
            head += wrapped(error_lines(self._trouble, since), width)
        elif overview is not None:
            head += [
                StyledLine(tables.traffic_line(list(self._rates), width)),
                StyledLine(tables.links_line(overview.links)),
            ]
        if overview is not None:
            draw = {
                ScreenPage.SESSIONS: self._sessions,
                ScreenPage.THREADS: self._threads,
                ScreenPage.FEED: self._whole_feed,
                ScreenPage.FAILURES: self._failures,
                ScreenPage.NEEDS: self._needs,
            }
            heading, foot = draw[self._page](overview)
            head += [pages.rule(width), StyledLine(" " * MARGIN + heading.text, heading.style)]
        foot += wrapped(self._status, width)[:4]
        keys = [MORE_KEYS, KEYS[ScreenPage.SESSIONS]] if self._page == ScreenPage.SESSIONS else [KEYS[self._page]]
        if (prompt := self._prompt) is not None:
            foot += [
                StyledLine(prompt.question, "bold"),
                *wrapped([StyledLine(prompt.around_cursor(PROMPT_CHARACTERS))], width),
            ]
            keys = ["enter send  esc cancel" if prompt.deliver else "enter keep the filter  esc clear it"]
        foot += (StyledLine(line, "reverse") for line in keys)
        if overview is not None and self._page == ScreenPage.SESSIONS:
            head[:0] = needs.summary(overview, self.size.height - len(head) - len(foot) - MIN_LIST_LINES)
            room = self.size.height - len(head) - len(foot) - self._items.virtual_size.height
            foot[:0] = self._feed_end(room)
        self._head.show(*head)
        self._foot.show(*foot)

    def _feed_end(self, room: int) -> list[StyledLine]:
        """Return as many of the feed's last lines as fit, with their heading, into ``room`` lines."""
        if room < 2 or not self._feed or self._wanted:
            return []
        entries = pages.feed_entries(self._feed[1 - room :])
        return [pages.rule(self.size.width, "Messages"), *(entry.lines[0] for entry in entries)]

    def _reveal(self) -> None:
        """Redraw the page and scroll to the selected item. Call this after the page has been laid out."""
        self._draw()
        self._items.move(0)
        self._note_seen()

    def _note_seen(self) -> None:
        """Mark the user's own mail as read once all of it has been on the screen."""
        if self._opened is not None and self._is_me(self._opened) and not self.is_hung_up:
            self._seen.update(entry.key for entry in self._items.visible_items)
            unread = {entry.key: entry.message for entry in self._items.items if entry.message.unread}
            if unread and unread.keys() <= self._seen:
                self._seen.clear()
                self.run_worker(self._mark_read(list(unread.values())))

    async def _mark_read(self, messages: Sequence[PastMessage]) -> None:
        try:
            await self._sender.mark_read(messages)
        except SotbusError as error:
            self._status = error_lines(error)

    def _sessions(self, overview: Overview) -> tuple[StyledLine, list[StyledLine]]:
        if (me := self._me()) is not None:
            me.update(summary="(you)", why="press r to open your mail" if me.unread else "", hint="")
        sessions, width = tables.in_order(overview.sessions, self._wanted), self.size.width
        table = tables.Table(sessions, width)
        self._items.show(sessions, map(table.height, sessions), table.lines, lambda session: session.address)
        nobody = "No session matches." if self._wanted else "No sessions. Start an agent, or run 'sotbus join'."
        about = [StyledLine(nobody)] if (session := self._items.selected) is None else pages.details(session, width)
        filtered = f"filter: {shown(self._wanted)} ({len(sessions)} of {len(overview.sessions)}; esc clears)"
        rule = pages.rule(width, filtered if self._wanted else "")
        failures = pages.latest_failures(overview.events, width)
        is_crowded = len(overview.needs) > self.size.height // 10
        return table.heading, [rule, *about, *(failures[:1] if is_crowded else failures)]

    def _threads(self, overview: Overview) -> tuple[StyledLine, list[StyledLine]]:
        assert self._opened is not None
        messages = self._messages or []
        self._show_entries(pages.thread_entries(messages, self._names(overview)))
        count = "loading" if self._messages is None else f"latest {len(messages)}" if messages else "no messages"
        if unread := sum(message.unread for message in messages):
            count += f", {unread} unread" + ("" if self._is_me(self._opened) else "; reading here leaves them unread")
        return StyledLine(f"Threads of {display_name(self._opened)} ({count})", "bold"), []

    def _names(self, overview: Overview) -> dict[str, str]:
        mentioned = {address for message in self._messages or () for address in (message.to, message.sender)}
        return tables.names_by_address(session for session in overview.sessions if session.address in mentioned)

    def _whole_feed(self, _: Overview) -> tuple[StyledLine, list[StyledLine]]:
        """Show the feed, and the selected message's text below it. A selection on the last message follows new ones."""
        items, entries, width = self._items, pages.feed_entries(self._feed or []), self.size.width
        follows = not items.items or items.selected is items.items[-1]
        if follows and entries:
            items.chosen = entries[-1].key
            self.call_after_refresh(items.move, 0)
        items.show(entries, (1 for _ in entries), lambda entry: entry.lines, lambda entry: entry.key)
        count = "loading" if self._feed is None else f"latest {len(entries)}" if entries else "none"
        text = tables.message_lines(items.selected.message, {})[1:] if entries and items.selected else []
        lines = [*wrapped(text, width), *[StyledLine("")] * pages.PREVIEW_LINES][: pages.PREVIEW_LINES]
        return StyledLine(f"Messages of this box ({count})", "bold"), [pages.rule(width), *lines]

    def _failures(self, overview: Overview) -> tuple[StyledLine, list[StyledLine]]:
        self._show_entries(pages.failure_entries(overview))
        return StyledLine(f"Recent failures ({len(overview.events)}) and links", "bold"), []

    def _needs(self, overview: Overview) -> tuple[StyledLine, list[StyledLine]]:
        listed = overview.needs
        formatted = enumerate(zip(listed, needs.entries(listed, self._items.text_width), strict=True))
        self._show_entries(ListEntry(need.dismiss or index, lines, need=need) for index, (need, lines) in formatted)
        return StyledLine(needs.title(overview), "bold"), []

    def _show_entries(self, entries: Iterable[ListEntry]) -> None:
        fitted = [entry._replace(lines=wrapped(entry.lines, self._items.text_width)) for entry in entries]
        self._items.show(
            fitted, (len(entry.lines) for entry in fitted), lambda entry: entry.lines, lambda entry: entry.key
        )

    # Keys. They are handled in one place, so that each sees the effect of the one before.

    def on_key(self, event: events.Key) -> None:
        event.prevent_default().stop()
        if self._prompt is None:
            self._status = ()
            self._command(event.key)
        elif event.key in ("enter", "escape"):
            self._close_prompt(self._prompt, accept=event.key == "enter")
        elif event.is_printable and event.character:
            self._prompt.insert(event.character)
        else:
            self._prompt.edit(event.key)
        self._typed()

    def on_paste(self, event: events.Paste) -> None:
        if self._prompt is None:
            self._status = [StyledLine("Pasted text was ignored. Press s, r or / first.")]
        else:
            self._prompt.insert(event.text)
        self._typed()

    def _typed(self) -> None:
        if self._prompt is not None and self._prompt.deliver is None and self._prompt.text != self._wanted:
            self._wanted = self._prompt.text
            self._items.clear()
        self._draw()
        self._note_seen()

    def action_leave(self) -> None:
        self.exit(0)

    def _command(self, key: str) -> None:
        page, selected = self._items.size.height, self._items.selected
        steps = {"up": -1, "k": -1, "down": 1, "j": 1, "pageup": -page, "pagedown": page}
        if step := (steps | {"home": -sys.maxsize, "end": sys.maxsize}).get(key):
            self._items.move(step)
        elif key == "q" and self.sending:
            self._status = [StyledLine("A message is still being sent. Press Ctrl-C to quit anyway.")]
        elif key == "q":
            self.exit(0)
        elif key == "slash" and self._page == ScreenPage.SESSIONS:
            self._prompt = LineEditor("Filter by name, box, harness, state, summary or 'unread':", before=self._wanted)
        elif key == "enter" and isinstance(selected, SessionRow):
            self._open(selected)
        elif key == "enter" and self._page == ScreenPage.FEED and isinstance(selected, ListEntry) and selected.message:
            self._open_party(selected.message)
        elif key in PAUSE_KEYS and self._page == ScreenPage.SESSIONS:
            self._pause(PAUSE_KEYS[key], selected, everyone=key.isupper())
        elif key == "d" and isinstance(selected, SessionRow):
            self._dismiss_session(selected)
        elif key == "d" and isinstance(selected, ListEntry) and selected.need:
            self._dismiss_need(selected.need)
        elif key in PAGE_KEYS:
            self._turn_to(PAGE_KEYS[key])
        elif key == "s" and isinstance(to := self._opened or selected, SessionRow) and self._is_me(to):
            self._status = [StyledLine("This is your own mail. Press r to reply, or select another session.")]
        elif key == "s" and isinstance(to := self._opened or selected, SessionRow):
            self._items.move(0)
            self._write_to(to.address, tables.names_by_address([to])[to.address], "Send to")
        elif key == "r":
            self._reply(selected.message if isinstance(selected, ListEntry) else None)
        elif key == "escape" and self._page != ScreenPage.SESSIONS:
            self._turn_to(ScreenPage.SESSIONS)
        elif key == "escape" and self._wanted:
            self._wanted = ""
            self._items.move(0)
            self.call_after_refresh(self._reveal)

    def _open(self, session: SessionRow) -> None:
        if session.local:
            self._items.move(0)
            self._turn_to(ScreenPage.THREADS, session)
        else:
            how = pages.how_to_run(session, "top")
            where = f"The mail of {display_name(session)} is on {shown(session.box)}; {how} to read it."
            self._status = [StyledLine(where)]

    def _open_party(self, message: PastMessage) -> None:
        """Open the threads of a message's recipient or, if that has no local row, of its sender."""
        overview = self._overview
        assert overview is not None
        for address in (message.to, message.sender):
            for session in overview.sessions:
                if session.local and address in pages.addresses(session, overview):
                    self._turn_to(ScreenPage.THREADS, session)
                    return
        self._status = [StyledLine("Neither its sender nor its recipient is running on this box.")]

    def _pause(self, action: PauseAction, selected: SessionRow | None, *, everyone: bool) -> None:
        if everyone:
            self.run_worker(self._ask_to_pause(action, ""))
        elif selected is not None and selected.state == Activity.INBOX:
            self._status = [StyledLine(f"{display_name(selected)} is an inbox, so nothing wakes it.")]
        elif selected is not None and selected.colleague:
            where = f"{display_name(selected)} is on {shown(selected.box)}; ask its owner to {action} it."
            self._status = [StyledLine(where)]
        elif selected is not None:
            self._items.move(0)  # keep it selected when its place in the list changes
            self.run_worker(self._ask_to_pause(action, selected.address))

    async def _ask_to_pause(self, action: PauseAction, address: str) -> None:
        try:
            async with self._pausing:
                answers = await self._monitor.pause(action, address)
            names = changed_names(answers)
            done = f"{action}d {pages.short_ids(shown(', '.join(names)))}" if names else f"No agent to {action}."
            self._status = [StyledLine(done, "green")]
            if missing := [answer for answer in answers if answer.error is not None]:
                boxes = shown(", ".join(answer.box.box for answer in missing))
                self._status = [StyledLine(f"not {action}d: {boxes}; 'sotbus {action} --all' says why", "red")]
                if names:
                    self._status.append(StyledLine(done, "green"))
        except SotbusError as error:
            self._status = error_lines(error, f"cannot {action}: ")
        self._draw()
        self._due.set()

    def _dismiss_session(self, session: SessionRow) -> None:
        if session.state != Activity.PARKED:
            self._status = [StyledLine(f"{display_name(session)} is not an ended agent. Press n to select an entry.")]
        elif session.local:
            self.run_worker(self._ask_to_dismiss([session.id]))
        else:
            how = pages.how_to_run(session, f"human dismiss {session.id if is_plain_word(session.id) else 'NAME'}")
            self._status = [StyledLine(f"{display_name(session)} is on {shown(session.box)}; {how} to dismiss it.")]

    def _dismiss_need(self, need: Need) -> None:
        if need.kind == NeedKind.STALL and need.dismiss_by:
            self.run_worker(self._ask_to_dismiss(need.dismiss_by))
        elif need.dismiss:
            self._status = [StyledLine(shown(f"To dismiss this entry, run '{caller.for_caller(need.dismiss)}'."))]
        else:
            self._status = [StyledLine("This entry cannot be dismissed. It leaves when its cause is gone.")]

    async def _ask_to_dismiss(self, names: Sequence[str]) -> None:
        try:
            for name in names:
                self._status = [StyledLine(needs.dismissal_line(await self._monitor.dismiss(name)), "green")]
        except SotbusError as error:
            self._status = error_lines(error, "cannot dismiss: ")
        self._draw()
        self._due.set()

    def _reply(self, message: PastMessage | None) -> None:
        """Open the input line for a reply to the selected message.

        Messages can be selected only on the page that shows a session's threads. On any other page, switch to the
        threads of the user's own session instead, so that the user can select a message there.
        """
        if self._opened is None or self._overview is None:
            if (me := self._me()) is None:
                self._status = [StyledLine("You have no mail. Press s to write to the selected session.")]
            else:
                self._turn_to(ScreenPage.THREADS, me)
        elif message is None or message.to:
            self._status = [
                StyledLine("Select a message that this session received, or press s to write to the session.")
            ]
        else:
            name = tables.sender_name(message, self._names(self._overview))
            if message.id and self._is_me(self._opened):
                self._prompt = LineEditor(f"Reply to {name}:", partial(self._sender.reply, message.id), name)
            else:  # only its recipient may add to a thread
                self._write_to(message.sender or message.from_, name, "New message from you to")

    def _write_to(self, address: str, name: str, action: str) -> None:
        self._prompt = LineEditor(f"{action} {name}:", partial(self._sender.send, address), name)

    def _close_prompt(self, prompt: LineEditor, *, accept: bool) -> None:
        self._prompt = self.failed.pop(0) if self.failed else None
        if self._prompt is None:
            self._status = ()
        if prompt.deliver is None:
            self._wanted = prompt.text if accept else ""
        elif accept and prompt.text.strip():
            self.sending.append(prompt)
            self._status = [StyledLine(f"Sending to {prompt.recipient}...")]
            self.run_worker(self._send(prompt, prompt.deliver))

    async def _send(self, prompt: LineEditor, deliver: Callable[[str], Awaitable[Sent | SendResult]]) -> None:
        """Send the message that the user typed.

        If that fails, the text is put back into the input line as soon as the user is not typing anything else.
        """
        try:
            self._status = [StyledLine(f"{(await deliver(prompt.text)).outcome} -> {prompt.recipient}", "green")]
        except SotbusError as error:
            self._status = error_lines(error, f"FAILED -> {prompt.recipient}: ")
            self.failed.append(prompt)
            self._prompt = self._prompt or self.failed.pop(0)
        self.sending.remove(prompt)
        self._draw()
        self._due.set()

    def _turn_to(self, page: ScreenPage, opened: SessionRow | None = None) -> None:
        if self._page == ScreenPage.SESSIONS:
            self._left_at = self._items.chosen
        self._page, self._opened, self._messages = page, opened, None
        self._seen.clear()
        self._items.clear()
        if page == ScreenPage.SESSIONS and self._left_at is not None:
            self._items.chosen = self._left_at
            self.call_after_refresh(self._reveal)
        self._due.set()
