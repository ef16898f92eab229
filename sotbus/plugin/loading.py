"""Importing plugins from their entry points, and calling the hooks that every command may need.

Those hooks give a plugin's settings, file systems, lock manager and harness. pluggy takes longer to import than a
``poll`` takes to run, so this class calls them itself, for a command that appends nothing. The node and every append
use its subclass :class:`sotbus.plugin.manager.Plugins`, which calls all hooks through pluggy.
"""

from __future__ import annotations

from collections.abc import Set
from types import CoroutineType, MethodType, ModuleType
from typing import TYPE_CHECKING, Any

from sotbus.errors import ConfigError, PluginError, SotbusError
from sotbus.machine import mounts
from sotbus.plugin.entry_points import GROUP, LOCK_GROUP, described, entry_points, find_entry_point, offers
from sotbus.plugin.error_text import flatten, one_line
from sotbus.plugin.faults import Fault, PluginFaults, kind_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from pluggy import HookimplMarker

    from sotbus.config.loader import Config
    from sotbus.config.table import Problem
    from sotbus.machine.mounts import FileSystem, Mount
    from sotbus.plugin.entry_points import EntryPoint
    from sotbus.plugin.faults import Report
    from sotbus.plugin.guard import GuardedLockManager
    from sotbus.plugin.harness_guard import GuardedHarness

LOCK_MANAGER_HOOK = "sotbus_lock_manager"
FILE_SYSTEMS_HOOK = "sotbus_file_systems"
SETTINGS_HOOK = "sotbus_settings"
HARNESS_HOOK = "sotbus_harness"

OPTIONS = "sotbus_options"
"""The attribute with which :func:`hookimpl` marks a function."""

PLUGGY_MARK = "sotbus_impl"
"""The attribute with which pluggy's own marker does."""

REQUIRED = {
    "LockManager": ("identity", "hold"),
    "Delivery": ("reaches", "deliver"),
    "Transport": ("reaches", "request"),
    "Waker": ("wake",),
    "Scheduler": ("name", "query"),
    "Harness": ("name",),
}
"""The members without which an object is of no use. If another one is missing, only the calls of that one fail."""


def _hookimpl(
    function: Any = None,
    hookwrapper: bool = False,
    optionalhook: bool = False,
    tryfirst: bool = False,
    trylast: bool = False,
    specname: str | None = None,
    wrapper: bool = False,
) -> Any:
    """Mark a function as a plugin's hook. It takes the options of pluggy's marker, but does not import pluggy."""
    options = {
        "hookwrapper": hookwrapper,
        "optionalhook": optionalhook,
        "tryfirst": tryfirst,
        "trylast": trylast,
        "specname": specname,
        "wrapper": wrapper,
    }

    def mark(function: Any) -> Any:
        setattr(function, OPTIONS, options)
        return function

    return mark if function is None else mark(function)


hookimpl: HookimplMarker = _hookimpl  # type: ignore[assignment]


def find_hooks(plugin: object) -> dict[str, Any]:
    """Return the functions or methods of a plugin that are marked as hooks, by the name of the hook."""
    hooks = {}
    for name, member in _members(plugin):
        function = member.__func__ if isinstance(member, MethodType) else member
        marks = vars(function) if callable(function) and type(function).__dictoffset__ else {}
        if OPTIONS in marks or PLUGGY_MARK in marks:
            hooks[marks.get(OPTIONS, {}).get("specname") or name] = member
    return hooks


def _members(plugin: object) -> Iterable[tuple[str, Any]]:
    """Return the attributes of a plugin's module or object, without running its properties."""
    if isinstance(plugin, ModuleType):
        return list(vars(plugin).items())
    names = (name for name in dir(plugin) if not isinstance(getattr(type(plugin), name, None), property))
    return [(name, getattr(plugin, name, None)) for name in names]


class Loaded:
    """A loaded plugin.

    :param origin: the name and the version of its distribution.
    :param plugin: the module or other object that has its hooks.
    """

    def __init__(self, name: str, origin: str, plugin: object) -> None:
        self.name = name
        self.distribution, _, self.version = origin.partition(" ")
        self.object = plugin
        self.module: str = getattr(plugin, "__name__", type(plugin).__name__)
        self.functions = find_hooks(plugin)
        self.hooks = tuple(sorted(self.functions))
        self.described = f"plugin {name!r} ({origin})"


class LoadedPlugins:
    """The loaded plugins of one process, in the config's order.

    :param report: called with the error if a plugin raises; the other plugins are still called. If it is a
        :class:`PluginFaults`, it records the faults of the plugins and of their objects.
    :param settings: each plugin's parsed section of the config, by plugin name. A plugin's hooks receive its own
        section as ``box.settings``.
    """

    def __init__(self, report: Report, settings: Mapping[str, object] | None = None) -> None:
        self.faults = PluginFaults.behind(report)
        self.settings = dict(settings or {})
        self.loaded: list[Loaded] = []
        self.ignored: list[Problem] = []
        self._borrowed_types: dict[str, type] = {}

    def __repr__(self) -> str:
        return f"<Plugins {', '.join(plugin.name for plugin in self.loaded) or 'none'}>"

    def add_installed(self, name: str, installed: list[EntryPoint] | None = None) -> None:
        """Load one plugin from its entry point.

        *Errors*: :class:`PluginError`, naming the plugin, its distribution and the cause, if no distribution or more
        than one provides the plugin, or if it cannot be imported or registered.
        """
        installed = installed or entry_points()
        declared = offers(name, LOCK_GROUP, installed)
        has_main_module = bool(offers(name, GROUP, installed))
        point = find_entry_point(name, GROUP if has_main_module or not declared else LOCK_GROUP, installed)
        plugin = _import_plugin(name, point)
        if hasattr(plugin, FILE_SYSTEMS_HOOK):
            lock_modules = [_import_plugin(name, lock_point) for lock_point in declared]
            if not any(hasattr(module, FILE_SYSTEMS_HOOK) for module in lock_modules):
                raise PluginError(
                    f"plugin {name!r} ({described(point)}): commands would not call its {FILE_SYSTEMS_HOOK}",
                    hint=f"list the module with that hook in the entry-point group {LOCK_GROUP}",
                )
        self.add(name, plugin, described(point))
        self._borrow_settings_type(name, declared)

    def add_lock_module(self, name: str, installed: list[EntryPoint]) -> None:
        """Load only the module that a plugin names in the entry-point group ``sotbus.lock_managers``.

        *Errors*: :class:`PluginError`, as for :meth:`add_installed`. It is also raised if the module provides neither a
        lock manager nor file system descriptions, because writing to inboxes without them could be unsafe.
        """
        point = find_entry_point(name, LOCK_GROUP, installed)
        self.add(name, _import_plugin(name, point), described(point))
        if {LOCK_MANAGER_HOOK, FILE_SYSTEMS_HOOK}.isdisjoint(self.loaded[-1].hooks):
            raise PluginError(
                f"plugin {name!r} ({described(point)}) declares a lock manager in the entry-point group "
                f"{LOCK_GROUP}, but {point.value} has no hook {LOCK_MANAGER_HOOK}"
            )
        if self._locks_need_settings():
            self._borrow_settings_type(name, offers(name, GROUP, installed))

    def add(self, name: str, plugin: object, distribution: str = "no distribution") -> None:
        """Register a plugin object under a name. *Errors*: :class:`PluginError`, as for :meth:`add_installed`."""
        if any(other.name == name for other in self.loaded):
            raise PluginError(f"plugin {name!r} ({distribution}): the name is already used by another loaded plugin")
        loaded = Loaded(name, distribution, plugin)
        self._register(loaded)
        self.loaded.append(loaded)
        module = getattr(plugin, "__module__", loaded.module)
        self.faults.register(loaded.described, name, package=module.partition(".")[0])

    def _borrow_settings_type(self, name: str, points: Iterable[EntryPoint]) -> None:
        """If the module just added declares no settings, take their type from the plugin's other module.

        *Errors*: PluginError if that cannot be loaded.
        """
        for point in points:
            if SETTINGS_HOOK not in self.loaded[-1].hooks and point.module != self.loaded[-1].module:
                other = type(self)(self.faults)
                other.add(name, _import_plugin(name, point), described(point))
                self._borrowed_types |= other.settings_types()

    def settings_types(self) -> dict[str, type]:
        """Return the dataclass for each plugin's table in the config, by plugin name."""
        own = {plugin.name: kind for plugin, kind in self._call_each(SETTINGS_HOOK, lambda _: {})}
        return self._borrowed_types | own

    def read_lock_settings(self, config: Config) -> None:
        """Parse the plugins' tables if a lock manager's hook takes settings. *Errors*: as :meth:`require_settings`."""
        if self._locks_need_settings():
            self.require_settings(config)

    def _locks_need_settings(self) -> bool:
        hooks = (plugin.functions.get(LOCK_MANAGER_HOOK) for plugin in self.loaded)
        return any("settings" in _parameters(hook) for hook in hooks if hook)

    def require_settings(self, config: Config) -> None:
        """Call :meth:`read_settings`. *Errors*: ConfigError for the first problem."""
        for problems in self.read_settings(config).values():
            raise ConfigError(str(problems[0]))

    def read_settings(self, config: Config) -> dict[str, list[Problem]]:
        """Parse each loaded plugin's table in the config into ``settings``. Return the problems found.

        Unknown keys that the config tolerates are no problems, and are described in ``ignored``.
        """
        types = self.settings_types()
        problems = {}
        for plugin in self.loaded:
            table = config.plugin_tables.get(plugin.name)
            found = self._read_table(config, plugin, table, types.get(plugin.name))
            if ignored := [problem for problem in found if config.tolerates(problem)]:
                self.ignored += ignored
                unknown = [problem.keys[2:] for problem in ignored]
                rest = {key: value for key, value in (table or {}).items() if (key,) not in unknown}
                found = [] if () in unknown else self._read_table(config, plugin, rest, types.get(plugin.name))
            if found:
                problems[plugin.name] = found
        return problems

    def _read_table(
        self, config: Config, plugin: Loaded, table: Mapping[str, object] | None, kind: type | None
    ) -> list[Problem]:
        """Parse a plugin's table into ``settings``, and return its problems, each in the file that has its key."""
        from sotbus.config.schema import PLUGIN
        from sotbus.config.table import TableReader
        from sotbus.config.typed_table import typed_table

        name, reader = plugin.name, TableReader("", dict)
        if kind is not None:
            try:
                self.settings[name] = typed_table(reader, name, table or {}, kind)
            except Exception as error:
                reader.wrong((PLUGIN, name), f"{plugin.described}: its settings type raised {describe_cause(error)}")
        elif table is not None and (failed := self._failure(plugin, SETTINGS_HOOK)):
            reader.wrong((PLUGIN, name), f"[plugin.{name}] cannot be read: {failed.text}")
        elif table is not None:
            reader.wrong((PLUGIN, name), f"[plugin.{name}] belongs to a plugin that has no settings", is_unknown=True)
        for problem in reader.problems:
            problem.file, problem.line = config.locate_plugin(name) if table is None else config.locate(problem.keys)
            problem.text = one_line(problem.text)
        return reader.by_line()

    def file_systems(self) -> list[FileSystem]:
        """Return the plugins' descriptions of file systems. *Errors*: PluginError, since locking depends on them."""
        found: list[FileSystem] = []
        for plugin in self.loaded:
            if FILE_SYSTEMS_HOOK in plugin.hooks:
                try:
                    found += _checked_file_systems(self._invoke(plugin, FILE_SYSTEMS_HOOK, {}))
                except Exception as error:
                    raise PluginError(f"{plugin.described}: {FILE_SYSTEMS_HOOK}: {describe_cause(error)}") from error
        return found

    def lock_manager(self, mount: Mount | None, machine_id: str | None) -> GuardedLockManager | None:
        """Return the first acceptable lock manager (which locks inbox files) that a plugin has for the mount, or None.

        Each manager has an ``identity`` string that names its way of locking. If the sot-comm specification defines an
        identity for this kind of mount, only a manager with that identity is acceptable.

        On any other mount, a manager may have the fallback identity ``none@...``, or one that its plugin invented. It
        may not have an identity that the specification defines for a different kind of mount.
        """
        from sotbus.folder.lock.managers import identity_of, is_fallback

        for offered in self.offered_lock_managers(mount, machine_id):
            identity, specified = offered.identity, identity_of(mount, machine_id)
            if identity == specified:
                return offered
            if machine_id and is_fallback(specified):
                is_reserved = is_fallback(identity) or mounts.of_lock(identity) in (*mounts.defaults(), mounts.DECLARED)
                if not is_reserved:
                    return offered
                problem = f"returned a lock manager that claims {identity!r}, but the mount's identity is {specified!r}"
                self.faults.pass_over(Fault.of(offered.plugin, LOCK_MANAGER_HOOK, problem, offered.inner))
        return None

    def offered_lock_managers(self, mount: Mount | None, machine_id: str | None) -> Iterator[GuardedLockManager]:
        """Yield each lock manager with a valid identity that a plugin returns for the mount, acceptable or not."""
        from sotbus.plugin.guard import GuardedLockManager

        def arguments(name: str) -> dict[str, Any]:
            return {"mount": mount, "machine_id": machine_id, "settings": self.settings.get(name)}

        for plugin, manager in self._call_each(LOCK_MANAGER_HOOK, arguments):
            guarded = GuardedLockManager(plugin.described, manager, self.faults)
            try:
                _ = guarded.identity
            except PluginError as error:
                self.faults(error)
            else:
                yield guarded

    def harnesses(self) -> list[tuple[str, GuardedHarness]]:
        """Return each plugin's name and :class:`Harness`, wrapped to catch its errors, in the config's order."""
        from sotbus.plugin.harness_guard import GuardedHarness

        found = self._call_each("sotbus_harness", lambda _: {})
        return [(plugin.name, GuardedHarness(plugin.described, made, self.faults)) for plugin, made in found]

    def _failure(self, plugin: Loaded, hook: str) -> Fault | None:
        """Return the fault of a plugin's hook, if its last call failed."""
        return next((fault for fault in self.faults.current(hook) if fault.plugin == plugin.described), None)

    def _call_each(
        self, hook: str, arguments: Callable[[str], dict[str, Any]], *, is_fatal: bool = False
    ) -> Iterator[tuple[Loaded, Any]]:
        """Call a hook on each plugin in order, and yield the plugin with its result.

        A plugin that returns None is skipped. One that raises or returns the wrong kind of thing is skipped too, and
        its fault is recorded and reported.

        :param arguments: takes a plugin's name, and returns the hook's arguments for that plugin.
        :param is_fatal: raise the error of a plugin instead.
        """
        for plugin in self.loaded:
            if hook not in plugin.hooks:
                continue
            answer = self._call(plugin, hook, arguments(plugin.name))
            if not isinstance(answer, Fault):
                self.faults.end(plugin.described, hook)
                if answer is not None:
                    yield plugin, answer
            elif is_fatal:
                raise answer.error()
            else:
                self.faults.pass_over(answer)

    def _call(self, plugin: Loaded, hook: str, arguments: dict[str, Any]) -> object:
        """Call one plugin's hook, and return its result or a :class:`Fault`."""
        try:
            answer = self._invoke(plugin, hook, arguments)
        except SotbusError as error:  # no bug: it names the user's setting or file that is at fault
            flatten(error)
            return Fault(plugin.described, hook, f"refused to run: {error}", hint=error.hint, original=error)
        except Exception as error:
            return Fault.raised(plugin.described, hook, error, plugin.object)
        if isinstance(answer, CoroutineType):
            answer.close()
            return Fault.of(plugin.described, hook, "is async; hooks must be synchronous", plugin.object)
        if answer is not None and (mistake := self._mistake(hook, answer)):
            return Fault.of(plugin.described, hook, f"returned {mistake}", plugin.object)
        return answer

    def _register(self, plugin: Loaded) -> None:
        """Validate a plugin, and prepare it for :meth:`_invoke`. Only pluggy needs that. *Errors*: PluginError."""

    def _invoke(self, plugin: Loaded, hook: str, arguments: dict[str, Any]) -> object:
        """Call one plugin's hook with those of the arguments that it takes."""
        function = plugin.functions[hook]
        return function(**{name: arguments[name] for name in _parameters(function) if name in arguments})

    def _mistake(self, hook: str, answer: object) -> str:
        """Describe a hook's result if it is the wrong kind of thing, and otherwise return ``""``."""
        if hook == LOCK_MANAGER_HOOK:
            return protocol_mistake(answer, "LockManager")
        if hook == HARNESS_HOOK:
            return protocol_mistake(answer, "Harness")
        if hook == SETTINGS_HOOK and not (isinstance(answer, type) and hasattr(answer, "__dataclass_fields__")):
            return f"{kind_of(answer)}, not a class that is a dataclass"
        return ""


def _import_plugin(name: str, point: EntryPoint) -> object:
    """Import and return an entry point's object. *Errors*: PluginError."""
    try:
        return point.load()
    except (Exception, SystemExit) as error:
        raise PluginError(
            f"plugin {name!r} ({described(point)}) cannot be imported from {point.value}: {describe_cause(error)}"
        ) from error


def _parameters(function: Any) -> Sequence[str]:
    """Return the names of the parameters that pluggy would pass to a hook: those without a default."""
    while hasattr(function, "__wrapped__"):
        function = function.__wrapped__
    code = function.__code__
    required = code.co_argcount - len(function.__defaults__ or ())
    return tuple(code.co_varnames[:required])


def _checked_file_systems(answer: Any) -> list[FileSystem]:
    kinds = [] if answer is None else list(answer)
    if not all(isinstance(kind, mounts.FileSystem) and isinstance(kind.types, Set) for kind in kinds):
        raise TypeError("expected instances of FileSystem, each with a set of types")
    return kinds


def protocol_mistake(answer: object, protocol: str) -> str:
    """Describe a hook's result if it cannot follow a protocol, and otherwise return ``""``."""
    if missing := [name for name in REQUIRED[protocol] if lacks(answer, name)]:
        return f"{kind_of(answer)}, not a {protocol}: it has no {' and no '.join(map(repr, missing))}"
    if isinstance(answer, type) and _needs_instance(answer, (*REQUIRED[protocol], "runs_in")):
        return f"{kind_of(answer)}, not an instance of it"
    return ""


def _needs_instance(kind: type, names: Iterable[str]) -> bool:
    import inspect

    members = (inspect.getattr_static(kind, name, None) for name in names)
    return any(inspect.isfunction(member) or isinstance(member, property) for member in members)


def lacks(answer: object, name: str) -> bool:
    """Return whether an object has no such member. One that raises is there, and is reported when it is used."""
    try:
        getattr(answer, name)
    except Exception as error:
        return isinstance(error, AttributeError) and error.name in (name, None)
    return False


def describe_cause(error: BaseException) -> str:
    """Describe an exception, with the plugin's own file and line if its traceback has them."""
    where = Fault.raised("", "", error, None).where
    return f"{type(error).__name__}: {error}{f' (at {where})' if where else ''}"
