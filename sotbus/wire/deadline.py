"""The end of the time in which a service may begin a request (docs/adr/0028-questions.md)."""

from __future__ import annotations

import time
from functools import cache
from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus.machine import system

if TYPE_CHECKING:
    from collections.abc import Callable


@cache
def _this_boot() -> str:
    return system.boot_id() or ""


class Moment(NamedTuple):
    """A moment on the two clocks of one machine.

    :param boot: the ID of the boot to which ``up`` belongs.
    :param up: the seconds since that boot. Nobody sets this clock, and it runs while the machine sleeps.
    :param at: the seconds since the epoch, for a reader in another boot.
    """

    boot: str
    up: float
    at: float

    @classmethod
    def now(cls) -> Moment:
        return cls(_this_boot(), system.elapsed_s(), time.time())

    @classmethod
    def read(cls, given: object) -> Moment | None:
        """Parse the result of :meth:`fields`. Return None for anything else."""
        if not isinstance(given, dict):
            return None
        boot = given.get("boot")
        times = given.get("up"), given.get("at")
        is_valid = isinstance(boot, str) and len(boot) <= MAX_BOOT and all(map(_is_seconds, times))
        return cls(given["boot"], given["up"], given["at"]) if is_valid else None

    def fields(self) -> dict[str, object]:
        """Return the form in which a message or a response has this moment."""
        return {"boot": self.boot, "up": round(self.up, 3), "at": round(self.at, 3)}

    def plus(self, seconds: float) -> Moment:
        return Moment(self.boot, self.up + seconds, self.at + seconds)

    @property
    def is_of_this_boot(self) -> bool:
        return bool(self.boot) and self.boot == _this_boot()

    def left_s(self, date: Callable[[], float] | None = None) -> float:
        """Return the seconds until this moment, which are negative once it has passed.

        :param date: reads the clock to which ``at`` refers, if that is not this machine's.
        """
        if self.is_of_this_boot:
            return self.up - system.elapsed_s()
        return self.at - (date or time.time)()


MAX_BOOT = 64
"""Maximum length of a boot's ID, in characters."""

LONGEST_S = 1e9
"""The length of a wait without a limit, in seconds. That is 31 years, and keeps a moment exact to the millisecond."""


def _is_seconds(value: Any) -> bool:
    return type(value) in (int, float) and abs(value) < 1000 * LONGEST_S


UNTIL = "until"
"""The field of a message after which a service must not begin it: its expiry, or else the end of its asker's wait."""

FOR_SERVICE = "service"
"""The field of a message with a deadline whose recipient was a service when it was filed. The filing node sets it."""
