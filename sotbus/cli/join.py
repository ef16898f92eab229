"""``sotbus join``: take a handle."""

from __future__ import annotations

from argparse import Namespace

from sotbus.cli import output
from sotbus.cli.context import open_client
from sotbus.cli.parser import Parser
from sotbus.client.session import join, register


def declare_join(parser: Parser) -> None:
    parser.describe(
        "Take a handle: the name at which this session receives mail. By default it is derived from the project "
        "folder and the host name; further sessions in the same folder get the suffix -2, -3 and so on.",
        "  sotbus join\n"
        "  sotbus join reviewer --expertise 'rust, databases'\n\n"
        "exit status: 0 joined, 1 failure, 2 usage error, 3 another session holds the handle or self file (see "
        "--repin)",
    )
    name = parser.add_mutually_exclusive_group()
    about = "the handle to take: 1 to 64 characters from A-Za-z0-9._-"
    parser.add("handle", about, "handle", nargs="?", metavar="NAME", group=name)
    parser.add("--name", "the same as NAME", group=name)
    parser.add("--expertise", "comma-separated topics; 'sotbus send --topic' then reaches this session", metavar="LIST")
    parser.flag("--repin", "take the handle or self file even if another session holds it")
    parser.flag("--fresh", "mark the mail that is already in the mailbox as read")
    parser.add("--pid", "tie the session's lifetime to this process (default: detected)", type=int)
    parser.read_script = _read_comm_join


def _read_comm_join(parser: Parser, words: list[str]) -> Namespace:
    """Parse the arguments of ``sotbus comm join`` as sot-comm does.

    The first positional argument is the handle, unless ``--name`` is given. Further positional arguments are ignored.
    """
    options: list[str] = []
    names: list[str] = []
    rest = parser.config_first(words)
    while rest:
        leading, rest = parser.split_options(rest)
        options += leading
        if rest:
            (options if rest[0].startswith("-") else names).append(rest.pop(0))
    parser.overridable = ("--name", "--expertise")
    given = parser.parse([*(f"--name={name}" for name in names[:1]), *options])
    if given.handle is not None or "--" in options:  # argparse takes words such as "-5" for the name
        parser.error(f"unrecognized arguments: {given.handle or '--'}")
    return given


def run_join(given: Namespace) -> int:
    client = open_client()
    listed = given.expertise if given.expertise is not None else client.environ.get("SOT_COMM_EXPERTISE", "")
    joined = register.join(
        client,
        name=given.name if given.handle is None else given.handle.removeprefix("@"),
        expertise=register.parse_expertise(listed),
        repin=given.repin,
        fresh=given.fresh,
        pid=given.pid,
        as_sot_comm=bool(given.script),
    )
    if joined.beside:
        output.err(f"note: @{joined.beside} is held by another session in this folder; this one is @{joined.handle}")
    for left, unread in joined.left.items():
        output.err(
            f"note: released this session's previous handle @{output.shown(left)}; {_describe_left_mail(unread)}"
        )
    if joined.waiting:
        output.err(output.shown(_describe_inherited_mail(joined, fresh=given.fresh)))
        if not given.fresh:
            output.err("hint: run 'sotbus poll' to read them, or 'sotbus join --fresh' to skip them")
    repo = output.shown(client.project.repo)
    output.answer(f"Joined sot-comm as @{joined.handle}  ({repo} on {client.box.declared_host}).")
    output.answer(f"  inbox: {client.folder.inbox(joined.handle)}")
    output.answer(f"Others registered: {output.shown(', '.join(joined.others)) or 'none'}")
    return 0


def _describe_left_mail(unread: int | None) -> str:
    """Describe the unread mail in the mailbox of a handle that was released."""
    if unread is None:
        return "its unread messages could not be counted"
    if unread == 0:
        return "its mailbox has no unread messages"
    return f"its mailbox still has {unread} unread message{'s' if unread > 1 else ''}"


def _describe_inherited_mail(joined: join.Joined, *, fresh: bool) -> str:
    """Return the note about unread mail that a session finds when it takes over a mailbox.

    :param fresh: true if ``join --fresh`` has marked that mail as read; the note then says that it was skipped.
    """
    names = list(dict.fromkeys(f"@{name}" for name in joined.waiting))
    of = ", ".join(names[:3]) + (f" and {len(names) - 3} more" if len(names) > 3 else "")
    lines = f"{len(joined.waiting)} unread message{'s' if len(joined.waiting) > 1 else ''} from {of}"
    if fresh:
        return f"note: skipped {lines}; run 'sotbus log' to see them"
    owner = f"the project {joined.before}" if joined.before else "an earlier session"
    return f"note: @{joined.handle} belonged to {owner}, and its mailbox still has {lines}"
