"""The ``sotbus`` command, with a node that pauses before and after each commit, sync, and request over a link.

At each such step it connects to the Unix socket ``TEST_STEPS``, names the step, and waits until the connection is
closed. It does not pause while nobody listens there.
"""

import os
import runpy
import socket
from contextlib import contextmanager, suppress
from pathlib import Path

from sotbus.links.links import Links
from sotbus.node.handlers.inbound import NodeInbound
from sotbus.state.store.store import Store
from sotbus.wire.link_frames import decode_request

transaction, fdatasync, ask, answer = Store._transaction, os.fdatasync, Links.ask, NodeInbound.answer


def pause(step):
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as test, suppress(OSError):
        test.connect(os.environ["TEST_STEPS"])
        test.send(f"{os.environ['SOT_SELF_HOST']}: {step}".encode())
        test.recv(1)


@contextmanager
def around(step):
    pause(f"before {step}")
    yield
    pause(f"after {step}")


@contextmanager
def stepping_transaction(self):
    with around("commit"), transaction(self):
        yield


def stepping_fdatasync(fd):
    with around("sync"):
        fdatasync(fd)


async def stepping_ask(self, node, operation, *rest):
    with around(f"asking {node} {operation.op}"):
        return await ask(self, node, operation, *rest)


async def stepping_answer(self, peer, request):
    with around(f"serving {decode_request(request)[0]}"):
        return await answer(self, peer, request)


if __name__ == "__main__":
    Store._transaction, os.fdatasync = stepping_transaction, stepping_fdatasync
    Links.ask, NodeInbound.answer = stepping_ask, stepping_answer
    runpy.run_path(str(Path(__file__).with_name("sotbus_command.py")), run_name="__main__")
