"""The script that a new terminal runs: it receives a command over a Unix socket and replaces itself with it.

The folder, the arguments and the environment therefore never pass through tmux or a terminal program, which would
interpret them and show them in the process list. It runs without site-packages, so it cannot import sotbus.
"""

import errno
import marshal
import os
import re
import signal
import socket
import sys

TERMINAL_VARIABLES = re.compile(
    rb"TERM|TERMCAP|TERMINFO|TERM_PROGRAM(_VERSION)?|COLORTERM|COLUMNS|LINES|TMUX(_PANE)?|STY|WINDOWID|VTE_VERSION"
    rb"|(XTERM|GNOME_TERMINAL|KONSOLE|KITTY|ALACRITTY|WEZTERM)_\w+"
)
"""Environment variables that describe a terminal.

The launched command gets them from its new terminal, and all other variables from the process that requested it.
"""

NOT_EXECUTABLE = 126
"""The exit status that shells use for a command that cannot be executed."""


def main(path: str) -> None:
    """Connect to the Unix socket at ``path``, send this process's pid, receive a command, and execute it."""
    with socket.socket(socket.AF_UNIX) as caller:
        caller.connect(path)
        caller.sendall(b"%d" % os.getpid())
        with caller.makefile("rb") as request:
            folder, program, command, environ = marshal.load(request)
    environ = {name: value for name, value in environ.items() if not TERMINAL_VARIABLES.fullmatch(name)}
    environ |= {name: value for name, value in os.environb.items() if TERMINAL_VARIABLES.fullmatch(name)}
    for number in (signal.SIGPIPE, signal.SIGXFSZ, signal.SIGINT, signal.SIGQUIT):
        # Python and background jobs ignore these signals, and an ignored signal stays ignored after exec.
        signal.signal(number, signal.SIG_DFL)
    try:
        os.chdir(folder)
        os.execve(program, command, environ)
    except OSError as error:
        if error.errno == errno.ENOEXEC:  # a script without "#!", as in execvp(3)
            os.execve("/bin/sh", [b"sh", program, *command[1:]], environ)
        print(f"cannot run {os.fsdecode(program)}: {error.strerror}", file=sys.stderr)
        sys.exit(NOT_EXECUTABLE)


if __name__ == "__main__":
    main(sys.argv[1])
