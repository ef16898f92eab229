"""The table of known agent programs (harnesses), used to recognise them by their command lines.

Plugins supply all entries; the core knows no agent program by name. Those of the default plugins are in the table even
if the config omits the plugins. Otherwise their processes would no longer be recognised, and their sessions would
change identity. The table is filled from a cache, so most commands import no plugin.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from sotbus.machine.output_limits import OutputLimits

INTERPRETERS = ("node", "python", "bun")
"""Interpreters that may run an agent program as a script."""

INLINE_CODE = ("-c", "-e", "--eval", "-p", "--print")
"""Interpreter options that run inline code instead of a script."""

VALUE_OPTIONS = ("-r", "--require", "--import", "--loader", "--experimental-loader", "-C", "--conditions", "-W", "-X")
"""Options of node and python that take a value as the next argument."""

SUBCOMMANDS = ("run", "x")
"""Subcommands of bun that precede the script."""


@dataclass(eq=False, repr=False)
class HarnessKind:
    """The data needed to recognise one agent program (harness) and its sessions, without importing its plugin."""

    name: str
    plugin: str
    programs: Sequence[str]
    packages: Sequence[str]
    variables: Sequence[str]
    identity_variables: Sequence[str]
    subagent_variable: str
    one_process_each: bool
    parkable: bool
    daemon_argument: str
    server_argument: str
    output_limits: OutputLimits
    has_own_test: bool
    load: Callable[[], Any]
    """Imports the plugin and returns its harness object. It is called only when the other fields are not enough."""
    _harness: Any = field(default=None, init=False)

    @classmethod
    def from_row(cls, row: Mapping[str, Any], load: Callable[[], Any]) -> "HarnessKind":
        """Build it from the result of :func:`describe_harness`, which may also have the ``plugin``'s name."""
        return cls(
            name=row["name"],
            plugin=row.get("plugin", ""),
            programs=row["programs"],
            packages=row["packages"],
            variables=row["variables"],
            identity_variables=row["identity_variables"],
            subagent_variable=row["subagent_variable"],
            one_process_each=row["one_process_each"],
            parkable=row["parkable"],
            daemon_argument=row["daemon_argument"],
            server_argument=row["server_argument"],
            output_limits=OutputLimits(**row["output_limits"]),
            has_own_test=row["has_own_test"],
            load=load,
        )

    @property
    def harness(self) -> Any:
        if self._harness is None:
            self._harness = self.load()
        return self._harness

    @property
    def variable(self) -> str:
        """The environment variable that holds the conversation's ID in a hook or an MCP call."""
        return self.variables[0] if self.variables else f"SOTBUS_CONVERSATION_{self.name.upper()}"

    def runs_in(self, argv: Sequence[str]) -> bool:
        return self.runs(Program(argv))

    def runs(self, program: "Program") -> bool:
        if self.programs and not program.is_one_of(self.programs, self.packages):
            return False
        return bool(self.harness.runs_in(program.argv) if self.has_own_test else self.programs)

    def conversation(self, environ: Mapping[str, str]) -> str:
        """Return the agent's conversation ID from a process's environment variables, or ``""`` if they have none."""
        if self.variables:
            return next((environ[name] for name in self.variables if environ.get(name)), "")
        return environ.get(self.variable) or self.harness.conversation(environ, {}) or ""

    def subagent(self, environ: Mapping[str, str]) -> str:
        """Return the subagent's ID from a process's environment variables.

        Return ``""`` if they have none, or if it equals the conversation ID.
        """
        named = environ.get(self.subagent_variable, "") if self.subagent_variable else ""
        return named if named and named != self.conversation(environ) else ""


def describe_harness(harness: Any) -> dict[str, Any]:
    """Return the attributes that identify an agent program, from its plugin's harness object, as a JSON-ready dict."""
    sequences = ("programs", "packages", "variables", "identity_variables")
    lists = {name: list(getattr(harness, name)) for name in sequences}
    arguments = ("daemon_argument", "server_argument")
    values = ("name", "one_process_each", "parkable", "subagent_variable", "has_own_test", *arguments)
    limits = {"output_limits": vars(harness.output_limits)}
    return lists | limits | {name: getattr(harness, name) for name in values}


def make_harness_kind(harness: Any) -> HarnessKind:
    """Build the :class:`HarnessKind` for a plugin's harness object that is already loaded."""
    return HarnessKind.from_row(describe_harness(harness), lambda: harness)


class HarnessTable:
    """The agent programs of the default plugins, and those that are registered later. Any thread may use it.

    :param find_defaults: returns those of the default plugins. It is called on first use.
    """

    def __init__(self, find_defaults: Callable[[], list[HarnessKind]]) -> None:
        self._find_defaults = find_defaults
        self._defaults: list[HarnessKind] = []
        self._added: dict[str, HarnessKind] = {}

    def defaults(self) -> list[HarnessKind]:
        """Return the agent programs that the default plugins support."""
        if not self._defaults:
            self._defaults[:] = self._find_defaults()
        return self._defaults

    def register(self, kinds: Iterable[HarnessKind]) -> None:
        """Add the agent programs of the configured plugins to the table, replacing default entries of the same name."""
        self._added = {**self._added, **{kind.name: kind for kind in kinds}}  # another thread may be iterating

    def known(self) -> list[HarnessKind]:
        return (
            list(({kind.name: kind for kind in self.defaults()} | self._added).values())
            if self._added
            else self.defaults()
        )

    def named(self, name: str) -> HarnessKind | None:
        return self._added.get(name) or next((kind for kind in self.defaults() if kind.name == name), None)

    def output_limits(self, name: str) -> OutputLimits:
        """Return the limits of the named agent program, or the smallest ones for an unknown MCP client."""
        kind = self.named(name)
        return OutputLimits() if kind is None else kind.output_limits

    def is_shared(self, name: str) -> bool:
        """Return whether the named agent program runs several conversations in one process."""
        kind = self.named(name)
        return kind is not None and not kind.one_process_each

    def is_server(self, name: str, argv: Sequence[str]) -> bool:
        """Return whether a command line runs the named agent program as a private server.

        Some agent programs start such a server as a child of their terminal interface.
        """
        kind = self.named(name)
        return kind is not None and bool(kind.server_argument) and kind.server_argument in argv[1:]

    def is_launcher(self, name: str, argv: Sequence[str]) -> bool:
        """Check whether a command line runs the named agent as a daemon that spawns a process per conversation."""
        kind = self.named(name)
        return kind is not None and kind.one_process_each and list(argv[1:2]) == [kind.daemon_argument]

    def shared_variables(self) -> list[str]:
        """Return the names of the environment variables in which agent programs pass a conversation's ID.

        Only programs that run several conversations in one process are included.
        """
        return [
            name for kind in self.known() if not kind.one_process_each for name in kind.variables or [kind.variable]
        ]

    def parkable(self) -> frozenset[str]:
        """Return the names of the agents that can resume a closed conversation, whose mail is therefore queued."""
        return frozenset(kind.name for kind in self.known() if kind.parkable)

    def recognise_harness(self, argv: Sequence[str]) -> str:
        """Return the name of the agent program (harness) that a command line runs, or ``""``."""
        program = Program(argv)
        return next((kind.name for kind in self.known() if kind.runs(program)), "")

    def harness_name(self, argv: Sequence[str]) -> str:
        """Return the name of the agent program (harness) that a command line runs, or ``""``.

        Unlike :meth:`recognise_harness`, this compares only program and package names, and never calls a plugin's
        ``runs_in`` method.
        """
        kinds, program = (*self.defaults(), *self._added.values()), Program(argv)
        return next((kind.name for kind in kinds if program.is_one_of(kind.programs, kind.packages)), "")


def runs_program(argv: Sequence[str], programs: Sequence[str], packages: Sequence[str] = ()) -> bool:
    """Return whether a command line runs one of these programs, directly or as the script of an interpreter.

    :param programs: base names in lower case; for a script, without its extension.
    :param packages: npm packages; any script in one of them matches.
    """
    return Program(argv).is_one_of(programs, packages)


class Program:
    """The program or script that a command line runs, parsed once for comparison with every known agent program."""

    def __init__(self, argv: Sequence[str]) -> None:
        self.argv = argv
        *folders, script = _script_argument(argv).lower().split("/")
        for ending in (".js", ".mjs", ".cjs", ".py", ".ts"):
            script = script.removesuffix(ending)
        self._names = {script, _name_of_executable(argv[0])} if argv else {script}
        self._packages = set(folders if "node_modules" in folders else ())

    def is_one_of(self, programs: Sequence[str], packages: Sequence[str]) -> bool:
        """Return whether this is one of ``programs``, or a script in one of the npm ``packages``."""
        return not (self._names.isdisjoint(programs) and self._packages.isdisjoint(packages))


def _name_of_executable(path: str) -> str:
    """Return the name of the program at a path, which is normally the base name, in lower case.

    A program that updates itself may be installed as ``NAME/versions/1.2.3``. For such a path, return NAME.
    """
    *folders, name = path.lower().split("/")
    return folders[-2] if len(folders) > 1 and folders[-1] == "versions" and name[:1].isdigit() else name


def is_interpreter(argv: Sequence[str]) -> bool:
    return bool(argv) and argv[0].rpartition("/")[2].lower().rstrip("0123456789.") in INTERPRETERS


def _script_argument(argv: Sequence[str]) -> str:
    """Return the script or module that an interpreter runs; ``""`` for any other command line."""
    words = iter(argv[1:] if is_interpreter(argv) else ())
    for word in words:
        if word in INLINE_CODE:
            return _launched_by(next(words, "")) if word == "-c" else ""
        if word in VALUE_OPTIONS:
            next(words, "")
        elif not word.startswith("-") and word not in SUBCOMMANDS:
            return word
    return ""


def _launched_by(code: str) -> str:
    """Return the module or script that the code of a ``python -c CODE`` command starts, or ``""`` if it starts none.

    Two forms are recognised: ``from MODULE import main`` followed by ``main()``, and a call to ``runpy``. The code is
    searched as a plain string, not parsed. It may be truncated or be quoted inside an ``exec`` call.
    """
    before, found, after = code.rpartition(" import main")
    if found and "main()" in after:
        return before.rpartition("from ")[2]
    for call in ("runpy.run_module(", "runpy.run_path("):
        target, _, options = code.partition(call)[2].partition(",")
        if "__main__" in options:
            return target.strip("\\'\"")
    return ""
