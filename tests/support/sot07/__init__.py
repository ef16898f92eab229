"""A stand-in for the daemon and the client of sot-comm 0.7. It uses the standard library, and nothing of sotbus.

It follows what these files of the repository kalidke/ship-of-tools do, and shares no code or wording with them. They
are development versions; no real daemon was run. Paths are below ``rust``, and ``comm`` is ``backend/src/comm``.

    protocol/src/lib.rs                   01699149  frames
    protocol/src/ops/session.rs           a312868d  the hello
    protocol/src/ops/agent.rs             013e3d69  comm.file, agent.join
    protocol/src/topology/endpoint.rs     f6ba465b  the socket's place
    protocol/src/topology/ssh_bridge.rs   3ce15a17  the ssh command
    backend/tests/admission.rs            e1ca7966  admission
    backend/src/server/CLAUDE.md          d8f113ce  connections
    backend/src/topology/dial.rs          0079cc47  one request on a connection of its own
    comm/mail/filer.rs                    bb90b583  the order of checks
    comm/mail/links.rs                    06240cb0  the hub's offers
    comm/mail/hub_link.rs                 955f05a0  the link to a hub
    comm/registry/join.rs                 63309e90  rows
    comm/cli/join.rs                      1d293466  join
    comm/cli/{send,wire,poll}.rs          e3c84ea7  send, poll
    comm/cli/book.rs                      955f05a0  leave
    comm/CLAUDE.md                        a2b36f75  bad_sender, one link for each host

In a test, use `Daemon` and `comm`. As a program: ``python tests/support/sot07 serve | join | send | poll | leave``.
Both read sot-comm's variables from the environment that they are given, and these in place of its config:

    SOT07_HUB        the relay endpoint, ``ssh:HOST`` or ``unix:PATH``; a daemon links to the first kind only
    SOT07_PROTOCOL   4, or 3 as in 0.6.6
    SOT07_MANAGER    this box's lock manager; by default ``local`` and $TEST_MACHINE_ID, or else the machine's ID
    SOT07_ROWS       the IDs of the daemon's rows, separated by commas
    SOT07_PING_S     the link's ping interval (30); three of them in silence end a link
    SOT07_REDIAL_S   the first wait before the link is dialled again (1)

Left out: waking, the hooks other than `stop_hook`, the check of a caller's ancestors, reclaiming a dead registry
lock, git's top level as the project, and the socket's places outside $XDG_RUNTIME_DIR, which tests must not touch.
"""

from .client import comm
from .daemon import Daemon

__all__ = ["Daemon", "comm"]
