"""The plugin's part in ``sotbus notify --add`` and ``--remove``: the syntax of the file of URLs, and a URL's test."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from sotbus.api import BadRequest, Notification
from sotbus_apprise.urls import EXAMPLE, MAX_BYTES, MAX_URLS, find_urls, split_line

SCHEME = re.compile(r"[a-z0-9]{1,32}://", re.IGNORECASE)


@dataclass(frozen=True)
class AppriseUrlList:
    """An editor of the file's text; see :class:`sotbus.admin.setup.notifier.UrlList`. No error quotes a URL."""

    path: str
    check_installed: Callable[[], None]
    send: Callable[[str, Notification], Awaitable[str]]
    example = EXAMPLE

    def find(self, text: str) -> list[str]:
        return list(find_urls(text))

    def add(self, text: str, url: str) -> str:
        if not (SCHEME.match(url) and url.isprintable()):
            raise BadRequest("that is not a URL; nothing was changed", hint=f"give an Apprise URL, such as {EXAMPLE}")
        if url in (stored := find_urls(text)):
            return text
        ending = "\r\n" if "\r\n" in text else "\n"
        text += f"{ending if text and text[-1] != ending[-1] else ''}{url}{ending}"
        if len(stored) >= MAX_URLS or len(text.encode()) > MAX_BYTES:
            raise BadRequest(
                f"{self.path} holds at most {MAX_URLS} URLs and {MAX_BYTES} bytes; nothing was changed",
                hint="remove one with 'sotbus notify --remove'",
            )
        return text

    def remove(self, text: str, url: str) -> str:
        kept = []
        for line in text.splitlines(keepends=True):
            if url not in (found := split_line(line)):
                kept.append(line)
            elif others := [other for other in found if other != url]:
                kept.append(", ".join(others) + line[len(line.rstrip()) :])
        return "".join(kept)
