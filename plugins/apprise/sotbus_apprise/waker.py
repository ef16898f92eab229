"""The waker that notifies the person. It runs :mod:`sotbus_apprise.push` once for each URL."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Mapping, Sequence
from importlib.util import find_spec
from weakref import WeakKeyDictionary

import trio

from sotbus.api import Notification, SotbusError, WakeOutcome, install_hint, run_in_thread
from sotbus_apprise.url_list import AppriseUrlList
from sotbus_apprise.urls import check_mode, read_urls

PUSH = (sys.executable, "-P", "-m", "sotbus_apprise.push")

PUSH_S = 25
"""Seconds after which a push is killed. It is below the node's limit, so that the error can name the URL's line."""


class PartlySent(SotbusError):
    """A notification has reached only some of the URLs."""

    code = "partly_sent"


class AppriseWaker:
    """A waker that wakes no session, and sends notifications to the URLs in a file.

    The file is read for each notification, so a change needs no restart.

    :param push: the command line of the child process.
    """

    def __init__(self, path: str, push: Sequence[str] = PUSH) -> None:
        self.urls = AppriseUrlList(path, _check_installed, self._send)
        self._path = path
        self._push = push
        self._thread = trio.CapacityLimiter(1)
        self._reached: WeakKeyDictionary[Notification, set[str]] = WeakKeyDictionary()

    def __repr__(self) -> str:
        return f"<AppriseWaker {self._path}>"

    def facts(self, _: Mapping[str, str]) -> dict[str, str]:
        return {}

    async def wake(self, _: Mapping[str, str], __: int) -> WakeOutcome:
        await trio.lowlevel.checkpoint()
        return WakeOutcome.REFUSED

    async def check_notify(self) -> list[SotbusError]:
        """Return the warnings about the file of URLs. *Errors*: SotbusError if nothing could be sent."""
        await run_in_thread(self._read_urls, self._thread)
        return await run_in_thread(lambda: check_mode(self._path), self._thread)

    async def notify(self, notification: Notification) -> None:
        """Send a notification to each URL that it has not reached yet. *Errors*: SotbusError if any of them fails."""
        urls = await run_in_thread(self._read_urls, self._thread)
        reached = self._reached.setdefault(notification, set())
        failures: dict[str, str] = {}

        async def send(url: str) -> None:
            if why := await self._send(url, notification):
                failures[url] = why
            else:
                reached.add(url)

        async with trio.open_nursery() as nursery:
            for url in urls.keys() - reached:
                nursery.start_soon(send, url)
        if failures:
            lines = "; ".join(f"{place}: {failures[url]}" for url, place in urls.items() if url in failures)
            others = f"; {len(urls) - len(failures)} of {len(urls)} URLs worked" if len(failures) < len(urls) else ""
            error = PartlySent if others else SotbusError
            raise error(f"{self._path}, {lines}{others}", hint="check that URL, then run 'sotbus notify'")

    def _read_urls(self) -> dict[str, str]:
        _check_installed()
        return read_urls(self._path)

    async def _send(self, url: str, notification: Notification) -> str:
        """Send a notification to one URL. Return the reason if that fails, and otherwise ``""``."""
        request = {"url": url, "title": notification.title, "body": notification.body, "limit_s": PUSH_S + 5}
        try:
            with trio.fail_after(PUSH_S):
                done = await trio.run_process(
                    self._push,
                    stdin=json.dumps(request).encode(),
                    capture_stdout=True,
                    stderr=subprocess.DEVNULL,  # a traceback may quote the URL
                    check=False,
                    deliver_cancel=_kill,
                )
        except trio.TooSlowError:
            return f"no answer within {PUSH_S}s"
        except OSError as error:
            return f"cannot run {self._push[0]}: {error.strerror}"
        if done.returncode == 0:
            return ""
        return done.stdout.decode(errors="replace").strip() or f"Apprise exited with status {done.returncode}"


def _check_installed() -> None:
    if find_spec("apprise") is None:
        raise SotbusError("the plugin 'apprise' needs the extra 'notify'", hint=install_hint("notify"))


async def _kill(process: trio.Process) -> None:
    process.kill()
