"""Importing a plugin, and registering its hooks with pluggy.

sotbus calls each plugin separately, in the config's order. A plugin with a hook that cannot work in this way is
refused, so that no hook is silently ignored.
"""

import inspect
from typing import NamedTuple

import pluggy

from sotbus.errors import PluginError
from sotbus.hookspecs import PROJECT
from sotbus.plugin.entry_points import EntryPoint, described
from sotbus.plugin.faults import Fault

MARK = f"{PROJECT}_impl"
"""The attribute that ``hookimpl`` sets on a hook."""


class LoadedPlugin(NamedTuple):
    """A registered plugin.

    :param origin: the name and the version of its distribution.
    :param namespace: the module or other object that has its hooks.
    :param implementations: by the name of their hook.
    """

    name: str
    origin: str
    namespace: object
    implementations: dict[str, pluggy.HookImpl]

    @property
    def hooks(self) -> tuple[str, ...]:
        return tuple(sorted(self.implementations))

    @property
    def distribution(self) -> str:
        return self.origin.partition(" ")[0]

    @property
    def version(self) -> str:
        return self.origin.partition(" ")[2]

    @property
    def module(self) -> str:
        return getattr(self.namespace, "__name__", type(self.namespace).__name__)

    @property
    def described(self) -> str:
        return f"plugin {self.name!r} ({self.origin})"


def import_plugin(name: str, point: EntryPoint) -> object:
    """Import and return an entry point's object. *Errors*: PluginError."""
    try:
        return point.load()
    except (Exception, SystemExit) as error:
        raise PluginError(
            f"plugin {name!r} ({described(point)}) cannot be imported from {point.value}: {describe_cause(error)}"
        ) from error


def register(manager: pluggy.PluginManager, name: str, origin: str, namespace: object) -> LoadedPlugin:
    """Register a plugin whose name is not in use. *Errors*: PluginError, and none of its hooks is registered then."""
    plugin = LoadedPlugin(name, origin, namespace, {})
    try:
        hash(namespace)  # a subset of a hook's implementations needs that
        manager.register(namespace, name)
        manager.check_pending()
        _refuse_overlooked_hooks(manager, plugin)
        for caller in manager.get_hookcallers(namespace) or ():
            own = [found for found in caller.get_hookimpls() if found.plugin is namespace]
            _refuse_unsupported(plugin, caller.name, own)
            plugin.implementations[caller.name] = own[0]
    except (TypeError, ValueError, pluggy.PluginValidationError, PluginError) as error:
        if manager.get_plugin(name) is namespace:
            manager.unregister(name=name)
        if isinstance(error, PluginError):
            raise
        raise _refusal(plugin, describe_cause(error)) from error
    return plugin


def _refuse_overlooked_hooks(manager: pluggy.PluginManager, plugin: LoadedPlugin) -> None:
    """Refuse a plugin with a marked object that pluggy skips, as it does one that ``functools.cache`` has wrapped."""
    for name in dir(plugin.namespace):
        if name.startswith("__") and name.endswith("__"):
            continue  # Python's own attributes, which are most of a module's names
        member = inspect.getattr_static(plugin.namespace, name, None)
        if _is_marked(member) and manager.parse_hookimpl_opts(plugin.namespace, name) is None:
            raise _refusal(
                plugin,
                f"{name} is marked with @hookimpl, but is not a function or a method, so pluggy would not call it",
                hint="make the hook a plain function; it may call one that has a cache",
            )


def _is_marked(member: object) -> bool:
    if isinstance(member, staticmethod | classmethod) and _is_marked(member.__func__):
        return True
    if isinstance(member, property):
        return _is_marked(member.fget)
    return isinstance(inspect.getattr_static(member, MARK, None), dict)


def _refuse_unsupported(plugin: LoadedPlugin, hook: str, implementations: list[pluggy.HookImpl]) -> None:
    """Refuse what only has a meaning if pluggy calls several implementations together."""
    for found in implementations:
        if found.wrapper or found.hookwrapper:
            option = "wrapper" if found.wrapper else "hookwrapper"
            raise _refusal(
                plugin,
                f"{hook} has {option}=True, but each plugin is called separately, so there is nothing to wrap",
                hint="return an object of your own; a delivery can wrap a FolderDelivery",
            )
        if found.tryfirst or found.trylast:
            option = "tryfirst" if found.tryfirst else "trylast"
            raise _refusal(
                plugin,
                f"{hook} has {option}=True, but plugins are called in the order of the config",
                hint=f"remove {option}, and give the plugin its place in the config's 'plugins'",
            )
    if len(implementations) > 1:
        raise _refusal(
            plugin,
            f"it has {len(implementations)} implementations of {hook}, but only one result of a plugin is used",
            hint="merge them into one function",
        )


def _refusal(plugin: LoadedPlugin, reason: str, hint: str = "") -> PluginError:
    return PluginError(f"{plugin.described} cannot be registered: {reason}", hint=hint)


def describe_cause(error: BaseException) -> str:
    """Describe an exception, with the plugin's own file and line if its traceback has them."""
    where = Fault.raised("", "", error, None).where
    return f"{type(error).__name__}: {error}{f' (at {where})' if where else ''}"
