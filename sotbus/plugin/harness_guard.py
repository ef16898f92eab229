"""The guards (:mod:`sotbus.plugin.guard`) of a harness and its installer. Hooks import this, so it is quick to load."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

from sotbus.errors import SotbusError
from sotbus.machine.output_limits import OutputLimits
from sotbus.plugin.base_harness import BaseHarness
from sotbus.plugin.faults import Fault
from sotbus.plugin.guard import Guard, Misbehaved

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence
    from types import UnionType

    from sotbus.client.session.failure import TurnEvent
    from sotbus.plugin.installer import Installer
    from sotbus.protocols import HarnessSession, Prompt, Screen


def _texts(several: Iterable[object] = ()) -> tuple[str, ...]:
    return (several,) if isinstance(several, str) else tuple(map(str, several))


def _limits(stated: object = None) -> OutputLimits:
    if stated is None:
        return OutputLimits()
    return OutputLimits(**{name: int(value) for name, value in vars(stated).items()})


class _Attribute:
    """A descriptor that reads an attribute of a plugin's :class:`Harness` object and converts it to the expected type.

    :param convert: the conversion, such as ``str``. If reading or converting fails, the value is ``convert()``.
    """

    def __init__(self, convert: Callable[..., object]) -> None:
        self._convert = convert

    def __set_name__(self, _: type, name: str) -> None:
        self._name = name

    def __get__(self, guard: GuardedHarness, _: type) -> Any:
        return guard._ask(self._name, lambda: self._convert(guard._optional(self._name)), self._convert())


def _attribute(convert: Callable[..., object]) -> Any:
    return _Attribute(convert)


class GuardedHarness(Guard["Any"], BaseHarness):
    """A wrapper of a plugin's :class:`Harness` that supplies defaults for the optional members that it lacks.

    A member that raises, or has the wrong type, yields an empty or neutral value.
    """

    name, words, wake_words, usage, daemon_argument, server_argument, subagent_variable = map(_attribute, [str] * 7)
    parkable, one_process_each, ends_every_turn, has_watcher, needs_waker, meta_argument = map(_attribute, [bool] * 6)
    programs, packages, variables, identity_variables, settings_variables = map(_attribute, [_texts] * 5)
    restricting_variables, unrepeatable_options = map(_attribute, [_texts] * 2)
    provider_variables = _attribute(_texts)
    resume_note = _attribute(str)
    woken_by_sotd = _attribute(bool)
    output_limits = _attribute(_limits)
    cancels_completed_calls = _attribute(bool)
    events, foreground_s, reports_exit = _attribute(dict), _attribute(float), _attribute(bool)

    def _optional(self, name: str) -> Any:
        """Return an optional attribute or method of the plugin's harness object, or a default if the object lacks it.

        Both the :class:`Harness` protocol and :class:`BaseHarness` define defaults. If both have one for ``name``, the
        protocol's is used, because existing plugins rely on the protocol's defaults.
        """
        if name in ("name", "parkable", "runs_in"):
            return getattr(self.inner, name)
        if isinstance(self.inner, BaseHarness):  # it has every member
            return getattr(self.inner, name)
        from sotbus.protocols import Harness, member

        if name in vars(Harness):
            return member(self.inner, Harness, name)
        default = vars(BaseHarness)[name]
        return getattr(self.inner, name, default.__get__(self) if hasattr(default, "__get__") else default)

    def _call(self, name: str, kind: type | UnionType, otherwise: Any, *arguments: object, **named: object) -> Any:
        def call() -> Any:
            found = self._optional(name)(*arguments, **named)
            if found is not None and not isinstance(found, kind):
                raise self._wrong(name, found, f"a {getattr(kind, '__name__', kind)}")
            return otherwise if found is None else found

        return self._ask(name, call, otherwise)

    @property
    def has_own_test(self) -> bool:
        return not isinstance(self.inner, BaseHarness) or self.inner.has_own_test

    def is_busy(self, transcript: str) -> bool | None:
        busy: bool | None = self._call("is_busy", bool, None, transcript)
        return busy

    def sleeps_until(self, transcript: str) -> float:
        return float(self._call("sleeps_until", int | float, 0.0, transcript))

    def can_end_sleep(self, pid: int) -> bool:
        return bool(self._call("can_end_sleep", bool, False, pid))

    def open_question(self, transcript: str) -> str:
        return str(self._call("open_question", str, "", transcript))

    def was_busy(self, transcript: str, pid: int) -> bool | None:
        busy: bool | None = self._call("was_busy", bool, None, transcript, pid)
        return busy

    def turn_events(self, transcript: str) -> Iterator[TurnEvent]:
        from sotbus.client.session.failure import TurnEvent

        def events() -> Iterator[object]:
            yield from self._optional("turn_events")(transcript) or ()

        def take(found: Iterator[object]) -> TurnEvent | None:
            try:
                event = next(found, None)
            except Exception as error:  # its message may quote the transcript, and so a key
                raise Misbehaved(Fault.raised(self.plugin, "turn_events", error, self.inner, quote=False)) from None
            if event is None or isinstance(event, TurnEvent):
                return event
            raise self._wrong("turn_events", event, "a TurnEvent")

        return iter(partial(self._ask, "turn_events", partial(take, events()), None), None)

    def runs_in(self, argv: Sequence[str]) -> bool:
        return bool(self._call("runs_in", object, False, argv))

    def prompt(self, screen: Screen) -> Prompt | None:
        from sotbus.protocols import Prompt

        found: Prompt | None = self._call("prompt", Prompt, None, screen)
        return found

    def is_free_prompt(self, screen: Screen) -> bool:
        return bool(self._call("is_free_prompt", object, False, screen))

    def conversation(self, environ: Mapping[str, str], hook_input: Mapping[str, object]) -> str | None:
        return str(self._call("conversation", str, "", environ, hook_input)) or None

    def read_input(
        self, event: str, environ: Mapping[str, str], hook_input: Mapping[str, object]
    ) -> Mapping[str, object] | None:
        found: Mapping[str, object] | None = self._call("read_input", Mapping, None, event, environ, hook_input)
        return found

    def is_interactive(self, environ: Mapping[str, str], hook_input: Mapping[str, object]) -> bool:
        return bool(self._call("is_interactive", object, False, environ, hook_input))

    def sessions(self, environ: Mapping[str, str]) -> Sequence[HarnessSession]:
        return self._sessions("sessions", environ)

    def sessions_of(self, environ: Mapping[str, str], pid: int) -> Sequence[HarnessSession]:
        return self._sessions("sessions_of", environ, pid)

    def _sessions(self, name: str, *arguments: object) -> Sequence[HarnessSession]:
        found: list[HarnessSession] = self._ask(name, lambda: list(self._optional(name)(*arguments)), [])
        if not found:
            return found
        from sotbus.protocols import HarnessSession

        if others := [session for session in found if not isinstance(session, HarnessSession)]:
            self.faults.pass_over(self._wrong(name, others[0], "a HarnessSession").fault)
        return [session for session in found if isinstance(session, HarnessSession)]

    def lock_folder(self, environ: Mapping[str, str]) -> str:
        return str(self._call("lock_folder", str, "", environ))

    def name_file(self, environ: Mapping[str, str], pid: int) -> str:
        return str(self._call("name_file", str, "", environ, pid))

    def given_name(self, path: str, conversation: str) -> str:
        return str(self._call("given_name", str, "", path, conversation))

    def answer(self, event: str, text: str) -> str:
        return str(self._call("answer", str, "", event, text))

    def adapt_output(self, fields: Mapping[str, object], output: str) -> str:
        return str(self._call("adapt_output", str, "", fields, output))

    def prefix_command(self, fields: Mapping[str, object], comment: str) -> str:
        return str(self._call("prefix_command", str, "", fields, comment))

    def redirect_tool(self, fields: Mapping[str, object]) -> str:
        return str(self._call("redirect_tool", str, "", fields))

    def dialog_request(self, fields: Mapping[str, object]) -> str:
        return str(self._call("dialog_request", str, "", fields))

    def present(self, event: str, text: str, summary: str, token: str) -> str:
        return str(self._call("present", str, "", event, text, summary, token))

    def has_shown(self, transcript: str, token: str) -> bool:
        return bool(self._call("has_shown", bool, False, transcript, token))

    def mcp_caller(self, meta: Mapping[str, str]) -> Mapping[str, str]:
        return {
            name: value for name, value in self._call("mcp_caller", Mapping, {}, meta).items() if isinstance(value, str)
        }

    def spawn_arguments(self, given: Sequence[str], *, has_task: bool, has_node: bool) -> Sequence[str]:
        return _texts(self._call("spawn_arguments", list | tuple, given, given, has_task=has_task, has_node=has_node))

    def spawn_command(self, command: Sequence[str], *, has_task: bool, has_node: bool) -> Sequence[str]:
        return _texts(self._call("spawn_command", list | tuple, command, command, has_task=has_task, has_node=has_node))

    def resume_arguments(self, conversation: str, given: Sequence[str], prompt: str, transcript: str) -> Sequence[str]:
        return _texts(self._call("resume_arguments", list | tuple, (), conversation, given, prompt, transcript))

    def restricting_options(self, environ: Mapping[str, str], arguments: Sequence[str]) -> Sequence[Sequence[str]]:
        """A failure is raised as a SotbusError, because an empty result would lift the restrictions."""
        options = self._call("restricting_options", list | tuple, None, environ, arguments)
        if options is None:
            raise SotbusError(f"the plugin for {self.name} cannot tell which options restrict this session")
        return [_texts(option) for option in options]

    def configured_variables(
        self, environ: Mapping[str, str], folder: str, options: Sequence[Sequence[str]]
    ) -> Mapping[str, str]:
        found = self._call("configured_variables", Mapping, {}, environ, folder, options)
        return {name: value for name, value in found.items() if isinstance(value, str)}

    def mode_options(self, mode: str) -> Sequence[str]:
        return _texts(self._call("mode_options", list | tuple, (), mode))

    def unprompted_folder(self, argv: Sequence[str]) -> str | None:
        folder: str | None = self._call("unprompted_folder", str, None, argv)
        return folder

    def shell_limits(self, environ: Mapping[str, str]) -> Sequence[str]:
        return _texts(self._call("shell_limits", list | tuple, (), environ))

    def tools_failure(self, environ: Mapping[str, str]) -> SotbusError | None:
        failure: SotbusError | None = self._call("tools_failure", SotbusError, None, environ)
        return failure

    def installer(self, environ: Mapping[str, str]) -> Installer | None:
        from sotbus.plugin.installer import Installer

        found = self._call("installer", Installer, None, environ)
        return found and GuardedInstaller(self.plugin, found, self.faults)  # type: ignore[return-value]


class GuardedInstaller(Guard["Installer"]):
    """A wrapper of a plugin's :class:`Installer` that turns its unexpected exceptions into PluginError."""

    def all_profiles(self) -> list[GuardedInstaller]:
        with self._naming("all_profiles", OSError):
            return [GuardedInstaller(self.plugin, profile, self.faults) for profile in self.inner.all_profiles()]

    def __getattr__(self, name: str) -> Any:
        with self._naming(name):
            found = getattr(self.inner, name)
        return partial(self._call, name, found) if callable(found) else found

    def _call(self, name: str, method: Callable[..., object], /, *arguments: object, **named: object) -> object:
        with self._naming(name, OSError):
            return method(*arguments, **named)
