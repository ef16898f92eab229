"""The names and signatures that the installed sotbus offers. A release runs this file too, so it stands alone."""

import importlib
import inspect

UNCONSTRUCTED = {"Bus", "Mail"}
"""The classes whose constructors are private."""


def describe(modules, words):
    """Return the parameters of the modules' exports and their classes' members, if their names are in ``words``."""
    found = {}
    for module_name in modules:
        module = importlib.import_module(module_name)
        for name in exports(module):
            value = getattr(module, name)
            if name in words:
                found[f"{module_name}.{name}"] = None if name in UNCONSTRUCTED else parameters(value)
            if inspect.isclass(value):
                for member in members(value).intersection(words):
                    found[f"{module_name}.{name}.{member}"] = parameters(getattr(value, member, None))
    return found


def exports(module):
    """Return a module's ``__all__``, or else the sotbus classes that it has."""
    if hasattr(module, "__all__"):
        return module.__all__
    classes = inspect.getmembers(module, inspect.isclass)
    return [name for name, value in classes if value.__module__.startswith("sotbus.")]


def members(cls):
    """Return the names of a class's attributes, including the fields that are only annotated."""
    return set(dir(cls)).union(*map(inspect.get_annotations, cls.__mro__))


def parameters(value):
    """Return each parameter's name, kind, and whether it has a default; or None for a value without a signature."""
    try:
        signature = inspect.signature(value)
    except (TypeError, ValueError):
        return None
    return [[item.name, item.kind, item.default is not item.empty] for item in signature.parameters.values()]


def accepts(new, old):
    """Check that every call with the old parameters is valid with the new ones, and means the same."""
    if old is None:
        return True
    if new is None:
        return False
    positional = [name for name, kind, _ in old if kind <= inspect.Parameter.POSITIONAL_OR_KEYWORD]
    new_positional = [name for name, kind, _ in new if kind <= inspect.Parameter.POSITIONAL_OR_KEYWORD]
    keeps_order = new_positional[: len(positional)] == positional
    keeps_names = {name for name, _, _ in old} <= {name for name, _, _ in new}
    return keeps_order and keeps_names and required(new) <= required(old)


def required(described):
    variadic = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
    return {name for name, kind, has_default in described if not has_default and kind not in variadic}
