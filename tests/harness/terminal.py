"""Drive a program in a terminal, through a private tmux server."""

import subprocess
import time
from contextlib import suppress

BOUND_S = 60.0
"""How long one step of an agent may take on a busy machine."""

PASTE_S = 0.3
"""Agents treat an Enter that follows fast typing sooner than this as part of a paste."""

LONGEST_REST_S = 0.5
"""A wait rests for as long as its check took, up to this, so that checks by commands leave the agents a core."""


def wait_until(condition, what, bound_s=BOUND_S, interval_s=0.1):
    """Return the first true result of `condition`, or raise TimeoutError."""
    deadline = time.monotonic() + bound_s
    while True:
        started = time.monotonic()
        if result := condition():
            return result
        if time.monotonic() > deadline:
            raise TimeoutError(f"{what}: not within {bound_s:g} s")
        cost_s = min(time.monotonic() - started, LONGEST_REST_S)
        time.sleep(max(interval_s, cost_s))


def tmux(socket, *arguments):
    """Return the output of a tmux command; it is empty if the server has exited."""
    return subprocess.run(["tmux", "-S", socket, *arguments], capture_output=True, text=True).stdout


def screen(socket):
    return tmux(socket, "capture-pane", "-p", "-J")


class Terminal:
    """One program in the first window of a tmux server."""

    def __init__(self, socket, command, folder, environ):
        self._socket = socket
        socket.unlink(missing_ok=True)  # an earlier server there may be exiting, and would fail the new session
        session = ("new-session", "-d", "-x", "150", "-y", "50", "-c", folder)
        subprocess.run(["tmux", "-S", socket, "-f", "/dev/null", *session, *command], env=environ, check=True)

    def __repr__(self):
        return f"<Terminal {self._socket}>"

    def pid(self):
        return int(tmux(self._socket, "display-message", "-p", "#{pane_pid}"))

    def next_window(self):
        tmux(self._socket, "next-window")

    def screen(self):
        return screen(self._socket)

    def count(self, text):
        """Count a text on the screen, ignoring line breaks."""
        return "".join(self.screen().split()).count("".join(text.split()))

    def expect(self, text):
        wait_until(lambda: self.count(text), f"{text!r} on the screen")

    def press(self, *keys):
        tmux(self._socket, "send-keys", *keys)

    def type(self, line):
        """Type a line and wait for its echo."""
        end = line[-12:]
        before = self.count(end)
        self.press("-l", line)
        wait_until(lambda: self.count(end) > before, f"{line!r} in the prompt")

    def enter(self, line):
        self.type(line)
        time.sleep(PASTE_S)
        self.press("Enter")

    def answer(self, dialog, *keys):
        """Answer a dialog. Repeat the keys if necessary: agents draw a dialog before it accepts input."""

        def closed():
            self.press(*keys)
            with suppress(TimeoutError):
                return wait_until(lambda: not self.count(dialog), dialog, 5)

        self.expect(dialog)
        wait_until(closed, f"the dialog {dialog!r} closes")

    def trust_hooks(self):
        """Accept Codex's review of new hooks."""
        self.answer("Trust all and continue", "2", "Enter")

    def close(self):
        """Close the terminal's window, as a user does."""
        tmux(self._socket, "kill-server")

    def expect_end(self):
        wait_until(lambda: not tmux(self._socket, "list-sessions"), f"the end of {self}")
