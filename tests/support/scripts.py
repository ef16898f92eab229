"""Executable Python scripts that work wherever the interpreter is installed."""

import shlex
import sys

SOTBUS_MAIN = "from _sotbus_command import run\nraise SystemExit(run())\n"
"""The source of the installed ``sotbus`` script."""


def python_script(source, *options, python=sys.executable):
    """Return the text of a program that runs `source` with these interpreter options.

    A ``#!`` line cannot hold a path with a space. So, as in pip's scripts, sh runs a line that is a string to Python.
    """
    command = shlex.join([str(python), *options])
    return f"#!/bin/sh\n'''exec' {command} \"$0\" \"$@\"\n' '''\n{source}"
