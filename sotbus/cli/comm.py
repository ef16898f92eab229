"""``sotbus comm``: the menu of the commands that read their arguments as sot-comm's scripts do."""

from __future__ import annotations

from sotbus.cli.commands import COMM_COMMANDS, declare_menu
from sotbus.cli.parser import Parser


def declare_comm(parser: Parser) -> None:
    parser.set_defaults(script=True)
    declare_menu(
        parser,
        dict.fromkeys(COMM_COMMANDS, "commands"),
        "  sotbus comm join                   take a handle named after this project and host\n"
        "  sotbus comm list                   list the sessions\n"
        "  sotbus comm send @api-vm 'done'    send a message\n"
        "  sotbus comm poll                   read your mail\n\n"
        "These commands and the comm-*.sh wrappers parse arguments as the sot-comm scripts do:\n"
        "  join NAME       the first argument is the handle\n"
        "  send            --broadcast can appear anywhere; all else after the target is text, even '--';\n"
        "                  '-' alone sends the piped input, or a dash if there is none;\n"
        "                  '--file PATH' instead of a text sends that file",
    )
