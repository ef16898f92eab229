"""The selection of some options from another program's command line."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence


def select_options(
    arguments: Sequence[str], *, flags: Collection[str] = (), values: Collection[str] = (), lists: Collection[str] = ()
) -> list[list[str]]:
    """Return each of the named options that precedes ``--``, as a list of its name and its values.

    ``--name=value`` and ``-nvalue`` are split in two. argparse cannot do this: it refuses a value that begins with a
    dash, and loses the order.

    :param flags: options without a value.
    :param values: options that take the next argument.
    :param lists: options that take the arguments up to the next option.
    """
    selected: list[list[str]] = []
    rest = list(arguments)
    while rest and rest[0] != "--":
        word = rest.pop(0)
        name, equals, value = word.partition("=")
        if word in flags:
            selected.append([word])
        elif word in values:
            selected.append([word, *rest[:1]])
            del rest[:1]
        elif word in lists:
            selected.append([word])
            while rest and not rest[0].startswith("-"):
                selected[-1].append(rest.pop(0))
        elif equals and (name in values or name in lists):
            selected.append([name, value])
        elif word[:2] in values:
            selected.append([word[:2], word[2:]])
    return selected
