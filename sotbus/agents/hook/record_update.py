"""The part of a report that is the same for every hook event; :mod:`.reports` has the rest.

No hook relies on an earlier hook having run. So any hook may have to join the bus, record that the agent has switched
to another conversation, or repeat an update that the node could not store. This is rare, so the modules for joining are
imported only when needed.
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING

from sotbus.agents.hook import session
from sotbus.agents.hook.presence import gate_path
from sotbus.client.session.record import OwnRecordEditor, is_current
from sotbus.client.session.states import Restricted
from sotbus.errors import SotbusError
from sotbus.machine import system

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sotbus.agents.hook.call import HookCall
    from sotbus.client.session.client import Client
    from sotbus.client.session.record import Record


@contextmanager
def open_update(call: HookCall, client: Client, *, restarts: bool = False) -> Iterator[RecordUpdate]:
    """Lock and load the session's record for a hook event, and save it afterwards.

    The node picks up the change when it next reads the file, which it does periodically. It is asked to read the file
    immediately if the session's label or its list of subagents changed, or an earlier such request failed.

    :param restarts: call :meth:`HookCall.restart` before taking the lock.

    *Errors*: SotbusError, OSError.
    """
    if "opened_at" in call.fields:
        from sotbus.agents.hook.predecessor import wait_for_predecessor

        wait_for_predecessor(call, client)  # first, since that one may still hold a pinned identity
    session.check_caller(client)
    client.folder.ensure()
    tick = session.start_tick(client)
    if restarts:
        call.restart()
    with OwnRecordEditor(client) as record:
        update = RecordUpdate(call, client, record, tick)
        yield update
        needs_sync = update.finish()
    if needs_sync:
        session.sync(client)


class RecordUpdate:
    """One hook's update of its session's record. Unless it is obsolete, call :meth:`begin`, and then note the event.

    :param tick: the start time of this hook's process, in clock ticks.
    """

    def __init__(self, call: HookCall, client: Client, record: Record, tick: int) -> None:
        self.call = call
        self.client = client
        self.record = record
        self.agent_id = call.text("agent_id")
        """The ID of the subagent whose event this is, or ``""`` for the main agent."""
        self._tick = tick
        self._was_current = is_current(client, record)
        self._is_late = record.process.matches(client.session.running_in) and tick < record.hooks.tick

        self.is_newest = not self._is_late and not self.agent_id
        """Whether the event is the main agent's, and no newer hook has reported. Only then does it show the turn."""
        self.is_obsolete = bool(record.instance) and not self._was_current and not self.is_newest
        """Whether the event belongs to a conversation that the session has left. It must then change nothing."""

        self._may_replace = not self._was_current and (call.text("source") == "fork" or "opened_at" in call.fields)
        self._was_pending = record.pending
        self._subagents_before = record.subagents.snapshot()
        self._has_begun = False
        self._join_error: SotbusError | OSError | None = None

    @property
    def shows_dialog(self) -> bool:
        """Whether the event can open or close a dialog. The order of the main agent's hooks does not bind subagents."""
        return bool(self.agent_id) or not self._is_late

    def now(self) -> float:
        return float(self.client.clock())

    def begin(self, *, is_start: bool = False) -> None:
        """Join the bus if needed, and note all that any event may show.

        The event is recorded even if the session cannot join, so that error is kept until :meth:`finish`.

        :param is_start: true for the ``start`` event, which registers the session and stores its restrictions anew.
        """
        call, record = self.call, self.record
        self._has_begun = True
        scheduled = call.fields.get("scheduled")
        if isinstance(scheduled, list) and (scheduled or record.budget.scheduled):
            from sotbus.agents.hook.scheduled import store_scheduled

            store_scheduled(record.budget, scheduled)
        try:
            self._join(is_start=is_start)
        except (SotbusError, OSError) as error:
            self._join_error = error
        finally:
            if not self._was_current:
                record.begin_conversation(call.key, self.now())
        if self.is_newest:
            self._note_main_agent(is_start=is_start)
        if not self.agent_id and isinstance(call.fields.get("by_person"), bool):
            record.budget.sees_person = True

    def finish(self) -> bool:
        """Note the conversation's predecessor and name, and return whether the node must read the record at once.

        *Errors*: those of the join.
        """
        if self._join_error is not None:
            raise self._join_error
        if not self._has_begun:
            return False
        record = self.record
        self._note_replaced_conversation()
        label_before = record.names.label
        if self.is_newest:
            record.names.rename(self.call.text("given_name"))
        has_news = record.names.label != label_before or record.subagents.snapshot() != self._subagents_before
        return has_news or self._was_pending or self._may_replace

    def _join(self, *, is_start: bool) -> None:
        if self._may_replace:
            self._establish_successor()
        else:
            self._establish_if_needed(is_start=is_start)
        if not self._was_current:
            self._reset_earlier_mail()

    def _establish_if_needed(self, *, is_start: bool) -> None:
        """Establish the session on a ``start`` event, or if its registration is missing or incomplete."""
        record = self.record
        had_handle = self._was_current and bool(record.handles)
        is_registered = had_handle and bool(record.since) and not session.has_lost_id(self.client, record)
        if is_registered and not record.pending and not is_start:
            return
        self.call.restart()
        starts_conversation = is_start and not self.call.is_compaction
        session.establish(self.client, record, may_rejoin=starts_conversation or not had_handle)

    def _establish_successor(self) -> None:
        """Establish a conversation that may replace another one, whose handle and notices it then gets.

        A copy gets all that its original had.
        """
        from sotbus.agents.hook import copies

        call, client, record = self.call, self.client, self.record
        call.restart()
        original = copies.find_original(call, client, record)
        if original is not None:
            copies.take_over(client, original)
        session.establish(client, record, may_rejoin=True)
        if original is None or record.instance in ("", original.instance):
            return
        if call.text("source") == "fork":
            copies.inherit(record, original)
        else:
            record.lineage.follow(original.instance, original.lineage)

    def _reset_earlier_mail(self) -> None:
        """Reset the earlier mail for a new conversation. Only a one-off run notes the mail that was already waiting."""
        self.record.mail.earlier = {}
        if not self.call.is_interactive:
            from sotbus.agents.hook.one_shot import note_earlier_mail

            note_earlier_mail(self.client, self.record)

    def _note_main_agent(self, *, is_start: bool) -> None:
        """Store what any event of the main agent shows: its files, folder and mode, and that the model has answered."""
        call, client, record = self.call, self.client, self.record
        record.interactive = call.is_interactive
        record.hooks.tick = self._tick
        record.hooks.gate = gate_path(client.environ, call.key)
        record.transcript = call.text("transcript_path") or record.transcript
        if not self._was_current or not record.folder:  # a conversation keeps its first folder
            record.folder = call.folder or client.project.root
        record.mode = call.text("permission_mode") or record.mode
        if record.harness and record.instance and (is_start or not record.restrictions):
            self._note_restrictions()
        if call.has_answered:
            record.failure.end(self.now(), has_work=True)

    def _note_restrictions(self) -> None:
        """Store the options and variables that restrict the agent, for a resume. After a failure, that is refused."""
        from sotbus.client.session import restrictions
        from sotbus.client.session.provider import find_provider

        call, client, record = self.call, self.client, self.record
        record.restrictions = Restricted.STORED
        arguments = call.fields.get("arguments")
        names = (*call.harness.settings_variables, *call.harness.restricting_variables)
        variables = {name: call.environ[name] for name in names if name in call.environ}
        try:
            if not isinstance(arguments, list):
                # An empty argument counts, as in --tools "".
                arguments = system.arguments(record.process.pid, client.box.proc, -1)
            options = call.harness.restricting_options(call.environ, arguments[1:])
            provider = find_provider(call.harness, call.environ, record.folder, options)
            restrictions.store(client, record, restrictions.Restrictions(options, variables, record.folder, provider))
        except (SotbusError, OSError) as error:
            client.notify(
                f"warning: cannot store this session's restrictions, so 'spawn --resume' will refuse it: {error}"
            )

    def _note_replaced_conversation(self) -> None:
        """Record, once, which conversation of a shared process this one has replaced, if the agent program reports it.

        The input's ``replaces`` field is that conversation's ID, or true for the conversation that was active last.
        """
        if not self.record.shared or self.record.lineage.follows:
            return
        replaced_id = self.call.text("replaces")
        if replaced_id or self.call.fields.get("replaces") is True:
            from sotbus.client.session.register import note_replaced

            note_replaced(self.client, self.record, replaced_id)
