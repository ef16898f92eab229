"""Hints for commands and options that a new user guesses, and that sotbus spells differently."""

from __future__ import annotations

from fnmatch import fnmatchcase

from sotbus.machine.text import did_you_mean, similar_names

MESSAGE = "send|ask|reply|human"

NODE_LOG = "the node logs to 'journalctl --user -t sotbus', or to node.log in its state folder (~/.local/state/sotbus)"

TO_MANY = "run 'sotbus send --all TEXT' for every agent on your boxes, or 'sotbus send --topic TOPIC TEXT'"

AT_BOOT = (
    "to start the node at boot, run 'sotbus setup' and 'loginctl enable-linger'; without systemd, add "
    "'@reboot ~/.local/bin/sotbus node restart' to your crontab"
)

HINTS = {
    # Commands that do not exist
    "start|up|install|daemon|server|quickstart": (
        "run 'sotbus setup' to connect your agents and start the node; 'sotbus spawn . -- claude' starts an agent"
    ),
    "stop|down|shutdown|kill": (
        "run 'sotbus node stop' to stop the node, 'sotbus jobs cancel ID' for a job, or 'sotbus despawn NAME' for a "
        "spawned agent"
    ),
    "enable|autostart": AT_BOOT,
    "restart|reload": "run 'sotbus node restart'",
    "uninstall|teardown|disable|reset": "run 'sotbus setup --remove'; it keeps your mail",
    "upgrade|update": "install the new version as you installed this one, then run 'sotbus setup'",
    "version|-v": "run 'sotbus --version'",
    "--json": "put it after the command",
    "check|health|test|diagnose|debug": "run 'sotbus doctor' to check the installation",
    "info|stats|dashboard|monitor|ui|tui": "run 'sotbus top' to see all sessions, or 'sotbus node' for the node",
    "who|ls|ps|agents|sessions|users|names|handles|contacts|addresses": "run 'sotbus recipients'",
    "inspect|describe|whois|finger|lookup": "run 'sotbus recipients --name TEXT', or 'sotbus resolve NAME'",
    "me|id|name": "run 'sotbus whoami'; 'sotbus join NAME' takes a name",
    "login|rename|nick": "run 'sotbus join NAME'",
    "logout|quit|exit|unregister": "run 'sotbus leave'",
    "read|recv|receive|get|fetch|mail|messages": "run 'sotbus poll' to read your mail",
    "wait|listen|follow|tail|subscribe|peek": (
        "run 'sotbus poll --wait' to wait for mail, or 'sotbus watch --unread' to follow it without marking it read"
    ),
    "history|search|grep|find|feed|transcript|conversations|audit": (
        "run 'sotbus human feed' for all mail, or 'sotbus log' for this session's; both take --grep"
    ),
    "logs": f"run 'sotbus log' for past messages; 'sotbus jobs log ID' prints a job's output; {NODE_LOG}",
    "view|cat|receipt": "run 'sotbus thread ID' to read a message, or 'sotbus message ID' for its status",
    "sent|outbox": "run 'sotbus human feed --from NAME'; 'sotbus held' lists what waits",
    "tell|say|msg|dm|post|write|wake|chat": "run 'sotbus send NAME TEXT'; mail wakes an idle agent",
    "broadcast|publish|announce|wall": TO_MANY,
    "topic|topics|channels": "run 'sotbus recipients' to see the topics, or 'sotbus status --topics LIST' to set yours",
    "request|call|query": "run 'sotbus ask NAME TEXT'",
    "answer|respond": "run 'sotbus reply ID TEXT', with the ID that 'sotbus poll' shows",
    "ping": "run 'sotbus resolve NAME' to look up a recipient, or 'sotbus peers' to test the links",
    "block|ignore": "run 'sotbus mute NAME'",
    "unblock": "run 'sotbus unmute NAME'",
    "unpause|continue": "run 'sotbus resume NAME'",
    "dismiss": "run 'sotbus human dismiss NAME'",
    "delete|rm|remove|clean|cleanup|clear|purge|gc": "run 'sotbus prune'; it deletes nothing without --yes",
    "submit|exec|sbatch": "run 'sotbus run -- COMMAND'",
    "cancel": "run 'sotbus jobs cancel ID' for a job, or 'sotbus held cancel ID' for mail that waits",
    "connect|pair|invite|add": "run 'sotbus link HOST' for your own box, or 'sotbus link --invite' for a colleague's",
    "disconnect": "run 'sotbus unlink NODE'",
    "links|nodes|hosts|boxes|machines": "run 'sotbus peers'",
    "ssh": "run 'sotbus on BOX COMMAND'",
    "remote": "run 'sotbus link HOST' to add a box, 'sotbus peers' to list them, or 'sotbus on BOX COMMAND'",
    # Commands that mean something else
    "status --topic|--expertise": "run 'sotbus status --topics LIST'",
    "status busy|away|waiting": "run 'sotbus status working TEXT' or 'sotbus status idle'",
    "status": "this sets a session's work state; run 'sotbus top' to see all sessions, or 'sotbus node' for the node",
    "inbox": "this reads a subagent's mail; run 'sotbus poll' for your own",
    "message": "this shows a delivery status; run 'sotbus send NAME TEXT' to send, or 'sotbus log' to see the IDs",
    # Actions and arguments that do not exist
    "jobs|held|service|plugins|mutes|recipients|human|node list|ls|show|status|info|read": "run 'sotbus {command}'",
    "link add|create|new": "run 'sotbus link HOST'",
    "link rm|remove|delete|--remove|--delete|-d": "run 'sotbus unlink NODE'",
    "link -l|--list|-v": "run 'sotbus peers'",
    "node enable|install": AT_BOOT,
    "node log|logs": NODE_LOG,
    "node start": "run 'sotbus node restart', or 'sotbus setup' the first time",
    "jobs kill|stop": "run 'sotbus jobs cancel ID'",
    "jobs rm|delete|prune|clean|clear": "run 'sotbus jobs forget ID'; 'sotbus prune --ended' removes old logs",
    "service add|create|start": "run 'sotbus service run NAME -- COMMAND'; the command must poll and reply",
    "service stop|rm|remove|delete": "stop its process, then run 'sotbus service release NAME'",
    "jobs logs|output|tail|follow|-f": "run 'sotbus jobs log ID', or 'sotbus jobs log ID --follow'",
    "jobs wait": "run 'sotbus poll --wait'; a job's end arrives as mail",
    "peers add|remove": "run 'sotbus link HOST' to add a peer, or 'sotbus unlink NODE' to remove one",
    "config set|edit|--global|--edit": "edit the file that 'sotbus config path' prints, then run 'sotbus setup'",
    "plugins enable|disable|add|install": "edit 'plugins' in the file that 'sotbus config path' prints",
    "notify off|disable|remove|rm": "run 'sotbus notify --remove'",
    "notify test|--test": "run 'sotbus notify'",
    "notify *": "run 'sotbus notify --add' to connect your phone, or 'sotbus send human TEXT' to write to yourself",
    "register *": "run 'sotbus join NAME' to take a name, or 'sotbus service register NAME' for a service",
    "leave *": "run 'sotbus leave' for this session, or 'sotbus leave --name NAME' for another",
    "poll *": "poll takes no name; at a terminal, run 'sotbus log NAME' to see another session's mail",
    "list|recipients *": "run 'sotbus recipients', with '--node BOX' or '--name TEXT' to filter",
    # Options that do not exist
    f"{MESSAGE} --file|-f|--attach|-a|--stdin": "to send a file's text, write '- < FILE' in place of the text",
    f"{MESSAGE} -m|--message|--msg|--text|--body": "the text needs no option",
    "send|ask -s|--subject": "a message has only a text: run 'sotbus {command} NAME TEXT'",
    "send|ask --to": "run 'sotbus {command} NAME TEXT'",
    "send|ask|human --topics|--tag|--channel|--group|--everyone": TO_MANY,
    "join --topic|--topics": "run 'sotbus join NAME --expertise LIST'",
    "send --wait|--timeout": "to wait for the reply, run 'sotbus ask --wait 10m NAME TEXT'",
    "send|reply --reply-to|--reply|--last": "run 'sotbus reply ID TEXT'; 'sotbus log' shows the IDs",
    "ask --timeout|-t|-w": "to limit the wait, run 'sotbus ask --wait 10m NAME TEXT'",
    "poll --timeout|-t|-w": "run 'sotbus poll --wait 10m'",
    "ack --all|-a": "run 'sotbus poll --ack' to read and acknowledge all new mail",
    "human --watch|watch|tail|history": "run 'sotbus human feed', or 'sotbus human feed --follow'",
    "doctor -v": "run 'sotbus doctor --verbose'",
    "poll|log --follow|-f|--watch": "run 'sotbus watch' to follow new mail",
    "poll --peek|--all|--from|--since|-n": "run 'sotbus log'; it marks nothing as read, and has filters",
    "run -d|--detach|--background": "a job always runs in the background: run 'sotbus run -- COMMAND'",
    "jobs --host|--on|--box": "run 'sotbus jobs --node BOX'",
    "run|spawn --host|--on|--node|--box": "to use another box, run 'sotbus on BOX COMMAND'",
    "run -e|--env|--cwd|-C": "a job gets your folder and variables; or run 'sotbus run -- env NAME=VALUE COMMAND'",
    "run --notify": "run 'sotbus run --to NAME -- COMMAND'",
    "prune --older-than|--before|--age|--days": (
        "run 'sotbus prune' for read mail, which is always kept for a day, or 'sotbus prune --ended --older 30' for "
        "sessions that ended 30 days ago"
    ),
    "setup|link|prune --dry-run": "without --yes, it shows its plan before it changes anything",
}
"""Maps a guess that is a usage error to its hint. The first row that matches is used.

A guess is a command, and optionally one more word: an option anywhere on the line, or the first argument. ``|``
separates alternatives, and ``*`` stands for any text in the first argument.
"""

UNKNOWN_NAMES = {
    "send *,*": "to send to several recipients, run 'sotbus send NAME NAME -- TEXT'",
    "send all|everyone|everybody": TO_MANY,
    "send|ask *:*": "to reach another box, run 'sotbus {command} NAME@BOX TEXT'",
    "reply [1-9]|[1-9][0-9]|#*": "to answer a message in your own inbox, run 'sotbus human reply NUMBER TEXT'",
    "reply [a-z]*": "run 'sotbus reply ID TEXT' with an ID from 'sotbus log', or 'sotbus send NAME TEXT'",
    "link ls|list|show|status": "to list the links, run 'sotbus peers'",
}
"""Like ``HINTS``, for a first argument that is well formed. These apply only once it has turned out to name nothing."""


def find(command: str, arguments: list[str], table: dict[str, str] = HINTS) -> str:
    """Return the hint for a command line that was not understood, or ``""``."""
    for guess, hint in table.items():
        commands, _, words = guess.partition(" ")
        if command not in commands.split("|"):
            continue
        if not words or _matches(words.split("|"), arguments):
            return hint.format(command=command)
    return ""


def for_option(command: str, option: str) -> str:
    """Return the hint for an option that a command lacks, or ``""``."""
    return find(command, [option], {guess: hint for guess, hint in HINTS.items() if "-" in guess})


def for_unknown_option(command: str, option: str, known: list[str]) -> str:
    """Do as :func:`for_option`, also for a misspelling of such an option or of one of the ``known`` ones."""
    if hint := for_option(command, option):
        return hint
    guessed = [word for guess in HINTS for word in guess.partition(" ")[2].split("|") if for_option(command, word)]
    close = similar_names(option, [*known, *guessed])
    if close and close[0] not in known:
        return for_option(command, close[0])
    return did_you_mean(close[:1], "")


def _matches(guessed: list[str], arguments: list[str]) -> bool:
    for position, word in enumerate(arguments):
        if word == "--":
            break
        if word.startswith("-"):
            if word.partition("=")[0] in guessed:
                return True
        elif position == 0 and any(fnmatchcase(word, pattern) for pattern in guessed):
            return True
    return False
