"""Contract tests for a plugin's ``Harness``, the adapter for an agent program.

They cover process detection, reading terminal screens, conversation IDs, hooks, failed turns and live sessions.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import pytest

from sotbus.client.session.failure import ERRORS, TurnEvent
from sotbus.protocols import HOOK_EVENTS, Harness, HarnessSession, Prompt, Screen, member
from sotbus.testing.io_watch import record_io
from sotbus.wire.hook_events import BOUNDS_S

FOREIGN_COMMANDS: Sequence[Sequence[str]] = ([], [""], ["/bin/sh"], ["-bash"], ["/usr/sbin/sshd", "-D"])
"""Command lines that must not be recognised as any agent's session. An exiting process has an empty command line."""

ODD_SCREENS = {
    "empty": Screen([], 0, 0, 0),
    "cursor below": Screen(["", ""], 7, 0, 80),
    "cursor above": Screen(["", ""], -1, -1, 80),
    "cursor right": Screen(["x"], 0, 900, 80),
    "control characters": Screen(["\x1b[31m\x00", "\ud800"], 0, 0, 80),
}
"""Terminal screens on which sotbus must never type, whichever agent program is running."""

ODD_VALUES = (None, "", 5, True, ["x"], {"x": "x"})
"""Invalid values that a hook's input may hold in place of an ID."""

ODD_LINES = b'\n\xff\x00\nnull\n["assistant"]\n{}\n{"type": "assistant", "message": 5, "payload": 5}\n'
"""Lines that no transcript should hold."""

OTHER_PROGRAMS = ("_posixsubprocess.", "_socket.", "_ssl.", "posix.fork", "posix.posix_spawn", "posix.system")
"""Name prefixes of the I/O functions that start another program or talk to one."""


@dataclass(frozen=True)
class HarnessCall:
    """An example of the environment and hook input with which an agent, or one of its hooks, runs sotbus.

    ``conversation`` is the conversation ID that the harness should find in them.
    """

    environ: Mapping[str, str]
    hook_input: Mapping[str, object]
    conversation: str


@dataclass(frozen=True)
class HarnessExamples:
    """Example inputs for :class:`HarnessContract`.

    :param commands: command lines that start the agent program.
    :param other_commands: similar command lines of other programs.
    :param free: terminal screens with an empty input box; leave it empty if sotbus cannot wake the agent by typing.
    :param not_free: screens on which typing would interfere, such as a running turn, a menu or a draft.
    :param calls: the environment and input of example calls to sotbus, by the agent or its hooks.
    :param environ: environment variables that lead the harness to sample files in which the agent lists its live
        sessions. Leave it empty if the agent keeps no such files.
    :param live: the sessions that the harness should find with ``environ``.
    :param transcripts: the paths of sample transcripts with failed turns, each with the kinds of the events that
        ``turn_events`` should find in it, oldest first. Leave it empty if the harness has no such member.
    :param failures: inputs of the ``turn-abort`` hook after an error, each with the ``failure`` that ``read_input``
        should find in it.
    :param turn_ends: inputs of the ``turn-end`` hook, each with the ``last_words`` and the ``open_work`` that
        ``read_input`` should find in it.
    """

    commands: Sequence[Sequence[str]]
    other_commands: Sequence[Sequence[str]]
    free: Sequence[Screen]
    not_free: Sequence[Screen]
    calls: Sequence[HarnessCall] = ()
    environ: Mapping[str, str] = field(default_factory=dict)
    live: Sequence[HarnessSession] = ()
    transcripts: Mapping[str, Sequence[str]] = field(default_factory=dict)
    failures: Sequence[tuple[Mapping[str, object], str]] = ()
    turn_ends: Sequence[tuple[Mapping[str, object], str, Sequence[str]]] = ()


class HarnessContract:
    """Subclass as ``class TestMine(HarnessContract)`` and define the fixtures ``harness`` and ``examples``.

    An optional member that the harness omits is tested with its default.
    """

    @pytest.fixture
    def harness(self) -> Harness:
        """The ``Harness`` implementation (adapter for an agent program) under test."""
        pytest.fail(f"{type(self).__name__} must define the fixture `harness`: the harness to test")

    @pytest.fixture
    def examples(self) -> HarnessExamples:
        """Sample inputs for the tests, taken from the agent program.

        They are its command lines, snapshots of its terminal, and the environment and input that its hooks receive.
        """
        pytest.fail(f"{type(self).__name__} must define the fixture `examples`: a HarnessExamples")

    def test_it_has_the_members_of_a_harness(self, harness: Harness) -> None:
        assert isinstance(harness, Harness)

    def test_its_name_is_one_word_and_stays(self, harness: Harness) -> None:
        assert harness.name == harness.name
        assert harness.name.split() == [harness.name]
        assert "/" not in harness.name

    def test_it_says_whether_it_is_parkable(self, harness: Harness) -> None:
        assert isinstance(harness.parkable, bool)

    def test_it_says_whether_a_process_is_one_conversation(self, harness: Harness) -> None:
        assert isinstance(member(harness, Harness, "one_process_each"), bool)

    def test_its_hook_events_are_known_ones(self, harness: Harness) -> None:
        assert set(member(harness, Harness, "events").values()) <= set(BOUNDS_S)
        assert all(name.split() == [name] for name in member(harness, Harness, "events"))

    def test_it_says_in_a_line_how_its_agent_reads_mail(self, harness: Harness) -> None:
        assert member(harness, Harness, "words").strip().splitlines() == [member(harness, Harness, "words")]

    def test_it_knows_its_sessions_by_their_command_lines(self, harness: Harness, examples: HarnessExamples) -> None:
        assert examples.commands
        for argv in examples.commands:
            assert record_io(partial(harness.runs_in, argv)) == (True, []), argv

    def test_it_takes_no_other_process_for_one(self, harness: Harness, examples: HarnessExamples) -> None:
        for argv in [*FOREIGN_COMMANDS, *examples.other_commands]:
            assert record_io(partial(harness.runs_in, argv)) == (False, []), argv

    def test_it_knows_its_free_prompt(self, harness: Harness, examples: HarnessExamples) -> None:
        for screen in examples.free:
            assert record_io(partial(_is_free, harness, screen)) == (True, []), screen

    def test_it_takes_no_other_screen_for_one(self, harness: Harness, examples: HarnessExamples) -> None:
        assert examples.not_free
        for screen in examples.not_free:
            assert record_io(partial(_is_free, harness, screen)) == (False, []), screen

    @pytest.mark.parametrize("screen", ODD_SCREENS.values(), ids=ODD_SCREENS)
    def test_an_odd_screen_is_no_free_prompt(self, harness: Harness, screen: Screen) -> None:
        assert member(harness, Harness, "prompt")(screen) is None
        assert _is_free(harness, screen) is False

    def test_it_knows_whose_a_call_is(self, harness: Harness, examples: HarnessExamples) -> None:
        for call in examples.calls:
            assert member(harness, Harness, "conversation")(call.environ, call.hook_input) == call.conversation, call

    def test_a_call_that_nothing_names_is_nobodys(self, harness: Harness, examples: HarnessExamples) -> None:
        assert member(harness, Harness, "conversation")({}, {}) is None
        for key in {key for call in examples.calls for key in call.hook_input}:
            for value in ODD_VALUES:
                assert member(harness, Harness, "conversation")({}, {key: value}) is None, (key, value)

    def test_it_shows_its_live_sessions(self, harness: Harness, examples: HarnessExamples) -> None:
        found, io = record_io(partial(member(harness, Harness, "sessions"), examples.environ))
        assert list(found) == list(examples.live)
        assert [name for name in io if name.startswith(OTHER_PROGRAMS)] == []

    def test_without_its_files_it_shows_no_session(self, harness: Harness) -> None:
        assert list(member(harness, Harness, "sessions")({})) == []

    def test_it_finds_the_events_of_turns_newest_first(self, harness: Harness, examples: HarnessExamples) -> None:
        for path, kinds in examples.transcripts.items():
            events = _turn_events(harness, path)
            assert [event.kind for event in events] == list(kinds), path
            times = [event.at for event in events]
            assert times == sorted(times), path
            assert all(1e9 < at < 1e11 for at in times), "times must be in seconds since the epoch"
            assert all(event.at < event.resets_at < 1e11 for event in events if event.resets_at), path

    def test_a_damaged_transcript_shows_no_other_events(
        self, harness: Harness, examples: HarnessExamples, tmp_path: Path
    ) -> None:
        """The agent may be writing the last line, and a later version may write rows of any shape."""
        path = tmp_path / "damaged"
        assert _turn_events(harness, str(path)) == []
        for sample in examples.transcripts:
            data, events = Path(sample).read_bytes(), _turn_events(harness, sample)
            path.write_bytes(data + ODD_LINES + data[: data.find(b"\n") // 2])
            assert _turn_events(harness, str(path)) == events, sample

    def test_it_names_the_kind_of_a_failed_turn(self, harness: Harness, examples: HarnessExamples) -> None:
        for hook_input, kind in examples.failures:
            assert kind in ERRORS
            assert _read_input(harness, "turn-abort", hook_input).get("failure") == kind, hook_input

    def test_it_gives_the_last_words_and_the_open_work_of_a_turn(
        self, harness: Harness, examples: HarnessExamples
    ) -> None:
        for hook_input, last_words, open_work in examples.turn_ends:
            fields = _read_input(harness, "turn-end", hook_input)
            assert fields.get("last_words") == last_words, hook_input
            assert fields.get("open_work", []) == list(open_work), hook_input

    def test_a_hook_prints_the_text_that_it_has(self, harness: Harness) -> None:
        if "turn-end" in member(harness, Harness, "events").values():
            assert "there is mail" in member(harness, Harness, "answer")("turn-end", "there is mail")
        for event in HOOK_EVENTS:
            assert member(harness, Harness, "answer")(event, "") == ""
            assert (
                event in ("start", "prompt", "tool", "turn-end")
                or member(harness, Harness, "answer")(event, "there is mail") == ""
            )

    def test_what_a_hook_prints_is_one_line_of_unicode(self, harness: Harness) -> None:
        for event in ("start", "turn-end"):
            printed = member(harness, Harness, "answer")(event, "\x1b[31m\r\n\ud800\u2028 \u2014")
            assert len(printed.encode().splitlines()) <= 1


def _read_input(harness: Harness, event: str, hook_input: Mapping[str, object]) -> Mapping[str, object]:
    """Return a hook's input in sotbus's field names."""
    return harness.read_input(event, {}, hook_input) if hasattr(harness, "read_input") else hook_input


def _turn_events(harness: Harness, path: str) -> list[TurnEvent]:
    """Return the events that a harness finds in a transcript, oldest first."""
    found: Iterable[TurnEvent] = harness.turn_events(path) if hasattr(harness, "turn_events") else ()
    events = list(found)[::-1]
    assert all(isinstance(event, TurnEvent) for event in events)
    return events


def _is_free(harness: Harness, screen: Screen) -> object:
    """Return whether a harness finds an empty input box on a terminal screen.

    Assert that its methods ``is_free_prompt`` and ``prompt`` agree about that.
    """
    found, free = member(harness, Harness, "prompt")(screen), member(harness, Harness, "is_free_prompt")(screen)
    assert found is None or (isinstance(found, Prompt) and free == (not found.text))
    return free
