"""A wake command that stands in for the person's phone."""

import sys

from support.paths import TESTS
from support.world import until

COMMAND = """\
#!/bin/sh
[ -n "$SOTBUS_WAKE_EVENT" ] && [ ! -e "$0.offline" ] || exit 1
cat >>"$0.log"
"""


class Phone:
    """The notifier of one node. Add ``config`` to the node's; it fails while the file ``offline`` exists."""

    def __init__(self, folder, inbox="human"):
        command, self._log, self.offline = (folder / f"phone{end}" for end in ("", ".log", ".offline"))
        command.write_text(COMMAND)
        command.chmod(0o755)
        self._log.touch()
        self.config = f'[wake]\ncommand = "{command}"\n[human]\ninbox = "{inbox}"\n'

    def lines(self):
        return self._log.read_text().splitlines()

    def until_told(self, words):
        """Wait for a line with these words, and return all lines."""
        until(lambda: any(words in line for line in self.lines()))
        return self.lines()


def with_phone(nodes, inbox="human"):
    """Give a box a phone, and a node that notifies at once."""
    nodes.node_program = (sys.executable, str(TESTS / "support" / "eager_node.py"))
    phone = Phone(nodes.base, inbox)
    if hasattr(nodes, "more_config"):
        nodes.more_config += phone.config
    else:
        (nodes.config / "sotbus").mkdir(parents=True, exist_ok=True)
        (nodes.config / "sotbus" / "config.toml").write_text(phone.config)
    return phone
