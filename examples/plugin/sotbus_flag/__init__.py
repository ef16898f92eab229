"""Tells a session that it has mail by touching the file that it names in MAIL_FLAG."""

import os
from collections.abc import Mapping

import trio

from sotbus.api import BoxFacts, WakeOutcome, Waker, hookimpl


class Flag:
    def facts(self, environ: Mapping[str, str]) -> dict[str, str]:
        """What wake() needs from a session's environment."""
        path = environ.get("MAIL_FLAG", "")
        return {"mail_flag": path} if os.path.isabs(path) else {}

    async def wake(self, recipient: Mapping[str, str], unread: int) -> WakeOutcome:
        path = recipient.get("mail_flag")
        if not path:
            return WakeOutcome.REFUSED
        return await trio.to_thread.run_sync(self._touch, path)

    def _touch(self, path: str) -> WakeOutcome:
        try:
            os.utime(path)
        except OSError:
            return WakeOutcome.REFUSED
        return WakeOutcome.WOKEN


@hookimpl
def sotbus_wake(box: BoxFacts) -> Waker:
    return Flag()
