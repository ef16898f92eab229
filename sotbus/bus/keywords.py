"""The options of a send as keyword arguments of the Python API (docs/adr/0032-fields-and-options.md)."""

from __future__ import annotations

import inspect
import textwrap
from collections.abc import Callable, Mapping
from functools import wraps
from typing import Any, TypeVar, cast

from sotbus.bus.arguments import read_flag, read_whole_seconds
from sotbus.wire.message import wrong_type
from sotbus.wire.sending import OPTION_DEFAULTS, SEND_OPTIONS, ArgumentKind

F = TypeVar("F", bound=Callable[..., Any])

HELP_WIDTH = 112
"""The width of a method's docstring, without its indentation."""


def read_keywords(options: Mapping[str, object]) -> dict[str, Any]:
    """Validate a caller's options, and convert them to fields of a :class:`SendRequest`.

    *Errors*: TypeError, ValueError.
    """
    fields: dict[str, Any] = {}
    for name, value in options.items():
        kind = SEND_OPTIONS[name].kind
        if kind == ArgumentKind.FLAG:
            fields[name] = read_flag(name, value)
        elif kind == ArgumentKind.DURATION:
            fields[name] = read_whole_seconds(name, value)
        elif isinstance(value, str):
            fields[name] = value
        elif value is not None:
            raise wrong_type(name, value)
    return fields


def takes_options(keywords: type) -> Callable[[F], F]:
    """Make a function with ``**options: Unpack[keywords]`` behave as if it had a parameter for each option.

    It then refuses other keywords, and ``inspect.signature`` and ``help()`` show the options by name. An option gets
    its description from the table, unless the function's docstring has one.
    """
    types = {name: keywords.__annotations__[name] for name in SEND_OPTIONS if name in keywords.__annotations__}

    def decorate(function: F) -> F:
        signature = _spell_out(inspect.signature(function), types)
        checked: Any = _refuse_others(function, frozenset(signature.parameters))
        checked.__signature__ = signature
        checked.__annotations__ = _list_annotations(signature)
        if function.__doc__:  # python -OO drops it
            checked.__doc__ = _describe(inspect.cleandoc(function.__doc__), list(types))
        return cast("F", checked)

    return decorate


def _spell_out(signature: inspect.Signature, types: Mapping[str, object]) -> inspect.Signature:
    """Replace a signature's ``**options`` by a keyword-only parameter for each option."""
    *parameters, _ = signature.parameters.values()
    for name, kind in types.items():
        parameter = inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=OPTION_DEFAULTS[name])
        parameters.append(parameter.replace(annotation=inspect.formatannotation(kind)))
    return signature.replace(parameters=parameters)


def _list_annotations(signature: inspect.Signature) -> dict[str, object]:
    annotated = [item for item in signature.parameters.values() if item.annotation is not item.empty]
    return {item.name: item.annotation for item in annotated} | {"return": signature.return_annotation}


def _refuse_others(function: Callable[..., Any], names: frozenset[str]) -> Callable[..., Any]:
    """Wrap a function, which may be async, so that it raises Python's own TypeError for an unknown keyword."""

    def check(given: Mapping[str, object]) -> None:
        for name in given:
            if name not in names:
                raise TypeError(f"{function.__qualname__}() got an unexpected keyword argument {name!r}")

    @wraps(function)
    def call(*args: object, **given: object) -> object:
        check(given)
        return function(*args, **given)

    @wraps(function)
    async def call_async(*args: object, **given: object) -> object:
        check(given)
        return await function(*args, **given)

    return call_async if inspect.iscoroutinefunction(function) else call


def _describe(docstring: str, names: list[str]) -> str:
    """Add a ``:param`` entry for each of these options that a docstring lacks, after the entries that it has."""
    entries = []
    for name in names:
        if f":param {name}:" not in docstring:
            option = SEND_OPTIONS[name]
            entry = f":param {name}: {option.python_help or option.about}"
            entries.append(textwrap.fill(entry, HELP_WIDTH, subsequent_indent="    "))
    paragraphs = docstring.split("\n\n")
    for at, paragraph in enumerate(paragraphs):
        if paragraph.startswith(":param "):
            paragraphs[at] = "\n".join([paragraph, *entries])
            return "\n\n".join(paragraphs)
    return "\n\n".join([docstring, "\n".join(entries)]).rstrip()
