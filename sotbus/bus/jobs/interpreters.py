"""Recognition of the command lines that read their script from standard input, such as ``bash`` or ``env python -``.

It is a guess from names, which is good enough to pass input on. Only :func:`does_nothing` can justify a refusal.
An unknown program counts as not reading one. So does one with an unknown option whose value looks like a script's name.
"""

from __future__ import annotations

import os
import re
import shlex
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Sequence

STDIN_NAME = re.compile(r"-|/dev/stdin|/.*/fd/0")

VERSION_SUFFIX = re.compile(r"-?[\d.]+t?$")

INERT_ARGUMENT = re.compile(r"-[esux]*|[\d.]+[smhd]?")
"""A dash, a common flag or a duration. Any other argument may name code to run, as in ``node --require=./work``."""


class OptionSyntax(NamedTuple):
    """The options of a program. Each field lists letters, and then long options, separated by spaces.

    :param valued: the options that take a value, which may be the next word.
    :param other_work: the options that give the program something else to do, such as code or a request for help.
    :param attached: the letters whose value, if any, is the rest of their word.
    :param operands: the number of a wrapper's own arguments between its options and the command.
    """

    valued: str = ""
    other_work: str = ""
    attached: str = ""
    operands: int = 0


SHELL = OptionSyntax("oO --rcfile --init-file")

INTERPRETERS = {
    **dict.fromkeys(("sh", "bash", "zsh", "dash", "ash", "ksh", "mksh", "csh", "tcsh"), SHELL),
    **dict.fromkeys(("python", "pypy", "ipython"), OptionSyntax("WX", "cmhV")),
    **dict.fromkeys(("node", "nodejs"), OptionSyntax("rC --require --import", "ephv --eval --print --test --run")),
    **dict.fromkeys(("R", "Rscript"), OptionSyntax("dg", "efh --file")),
    **dict.fromkeys(("octave", "octave-cli"), OptionSyntax("p --path", "hv --eval")),
    **dict.fromkeys(("matlab", "tclsh", "gnuplot"), OptionSyntax()),
    "fish": OptionSyntax("Cdo", "chv --command"),
    "perl": OptionSyntax("I", "eEhvV", "CdDFimMx"),
    "ruby": OptionSyntax("CEIr", "ehv", "FiKWx"),
    "julia": OptionSyntax("CJLpt --threads --procs --sysimage", "eEmhv --eval --print --module"),
    "lua": OptionSyntax("l", "ev"),
    "php": OptionSyntax("cd", "BEfFhimrRSv"),
}
"""The interpreters, by their name without a version."""

WRAPPERS = {
    **dict.fromkeys(("nohup", "setsid", "exec", "poetry run", "pipenv run"), OptionSyntax()),
    **dict.fromkeys(("conda run", "mamba run", "micromamba run"), OptionSyntax("np --name --prefix --cwd")),
    **dict.fromkeys(("apptainer exec", "singularity exec"), OptionSyntax("BHW --bind --env --home --pwd", operands=1)),
    "env": OptionSyntax("uC --unset --chdir", "S --split-string"),
    "nice": OptionSyntax("n --adjustment"),
    "ionice": OptionSyntax("cn --class --classdata"),
    "stdbuf": OptionSyntax("ioe"),
    "time": OptionSyntax("of --format --output"),
    "timeout": OptionSyntax("ks --kill-after --signal", operands=1),
    "taskset": OptionSyntax(operands=1),
    "flock": OptionSyntax("Ew --timeout", operands=1),
    "caffeinate": OptionSyntax("tw"),
    "sudo": OptionSyntax("CDghpRTu --user --group"),
    "uv run": OptionSyntax(
        "pw --python --with --extra --group --project --directory --package --env-file", "m --module"
    ),
    "pixi run": OptionSyntax("e --environment --manifest-path"),
    "srun": OptionSyntax(
        "ABcCdDeGJLmMnNopqrStTwx --account --constraint --cpus-per-task --gpus --gres --job-name --jobid --mem --nodes "
        "--ntasks --partition --qos --time",
        "i --input",
    ),
}
"""The programs that run the rest of their command line, and give it their standard input."""

SSH = OptionSyntax("BbcDEeFIiJLlmoPpRSw", "fGNnOQsVW")


def does_nothing(argv: Sequence[str]) -> bool:
    """Return whether a command is a bare interpreter, perhaps behind wrappers, and so has no work but its input."""
    programs = [re.sub(r"^(/usr)?/bin/", "", word) for word in argv if not INERT_ARGUMENT.fullmatch(word)]
    names = {VERSION_SUFFIX.sub("", program) for program in programs}
    return names <= {*WRAPPERS, *INTERPRETERS} and reads_script(argv)


def reads_script(argv: Sequence[str]) -> bool:
    """Return whether a command seems to end in an interpreter whose script is its standard input."""
    words = list(argv)
    while words and re.match(r"\w+=", words[0]):
        del words[0]
    if not words:
        return False
    program, *rest = os.path.basename(words[0]), *words[1:]
    if rest and f"{program} {rest[0]}" in WRAPPERS:
        program += f" {rest.pop(0)}"
    if program == "ssh":
        return _ssh_reads_script(rest)
    if syntax := WRAPPERS.get(program):
        if (parsed := _parse(rest, syntax)) is None:
            return False
        command = parsed[1][syntax.operands :]
        return reads_script(command) or (program == "uv run" and command[:1] == ["-"])
    syntax = INTERPRETERS.get(VERSION_SUFFIX.sub("", program))
    if syntax is None or (parsed := _parse(rest, syntax)) is None:
        return False
    letters, operands = parsed
    if syntax is SHELL and "c" in letters:
        return bool(operands) and _line_reads_script(operands[0])
    if syntax is SHELL and operands[:1] == ["-"]:  # a shell takes this for "--"
        del operands[0]
    return not operands or bool(STDIN_NAME.fullmatch(operands[0])) or (syntax is SHELL and "s" in letters)


def _ssh_reads_script(words: list[str]) -> bool:
    before = _parse(words, SSH)
    if not (before and before[1] and (after := _parse(before[1][1:], SSH))):  # options may follow the destination too
        return False
    if after[1]:
        return _line_reads_script(" ".join(after[1]))
    return not any("remotecommand" in word.lower() for word in words)


def _line_reads_script(line: str) -> bool:
    """Judge a shell's command line by its last command, unless a pipe or a redirection may supply the input."""
    if re.search(r"[|<`(#\n]", line):
        return False
    lexer = shlex.shlex(line, posix=True, punctuation_chars=";&")
    lexer.whitespace_split = True
    try:
        words = list(lexer)
    except ValueError:
        return False
    return reads_script(words[max((at + 1 for at, word in enumerate(words) if word in (";", "&&")), default=0) :])


def _parse(words: list[str], syntax: OptionSyntax) -> tuple[str, list[str]] | None:
    """Split arguments into the letters of the leading options, and the rest. Return None if one asks for other work."""
    valued, *long_valued = syntax.valued.split(" ")
    other_work, *long_other_work = syntax.other_work.split(" ")
    letters, rest = "", list(words)
    while rest and len(rest[0]) > 1 and rest[0][0] in ("-+" if syntax is SHELL else "-"):
        if (word := rest.pop(0)) == "--":
            break
        if word.startswith("--"):
            if word.partition("=")[0] in (*long_other_work, "--help", "--version"):
                return None
            del rest[: word in long_valued]
            continue
        for at, letter in enumerate(word[1:], 2):
            if letter in other_work:
                return None
            letters += letter
            if letter in valued + syntax.attached:
                del rest[: letter in valued and at == len(word)]
                break
    return letters, rest
