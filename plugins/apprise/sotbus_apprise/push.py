"""The child process that sends one notification to one URL (docs/adr/0018-apprise.md).

It reads a JSON object with ``url``, ``title``, ``body`` and ``limit_s`` from standard input. On failure it prints the
reason and exits with status 1. Apprise's own messages quote parts of the URL, so the reason never contains them.
"""

from __future__ import annotations

import json
import logging
import os
import re
import signal
import smtplib
import socket
import ssl
import sys
from http.client import responses

import apprise
from requests.exceptions import InvalidSchema, ProxyError

from sotbus_apprise.markup import escape

CAUSES: dict[type[BaseException], str] = {
    socket.gaierror: "cannot resolve the host name",
    TimeoutError: "the server did not answer in time",
    ssl.SSLCertVerificationError: "the server's certificate is not trusted",
    ssl.SSLError: "the TLS handshake failed",
    smtplib.SMTPAuthenticationError: "the server refused the user name or password",
    smtplib.SMTPRecipientsRefused: "the server refused the recipient",
    smtplib.SMTPSenderRefused: "the server refused the sender",
    smtplib.SMTPNotSupportedError: "the server does not offer STARTTLS or this kind of login",
    smtplib.SMTPServerDisconnected: "the server closed the connection",
    ConnectionResetError: "the server closed the connection",
}
"""The reason for each kind of exception. A subclass comes before its base class."""


class FailureReason(logging.Handler):
    """A log handler that finds out why a push failed. Apprise reports that only in its log."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.text = ""

    def emit(self, record: logging.LogRecord) -> None:
        if status := re.search(r"error=([1-5]\d\d)\d*\.?$", record.getMessage()):
            self.text = describe_status(int(status[1]))
        else:
            self.text = self.text or describe(sys.exception())  # Apprise logs while it handles the exception


def describe_status(status: int) -> str:
    """Describe the HTTP status of a failed push."""
    text = f"the server answered HTTP {status} {responses.get(status, '')}".strip()
    if 300 <= status < 400:
        return f"{text}, a redirect; use the address that it redirects to, or a scheme with TLS such as ntfys://"
    return text


def describe(error: BaseException | None) -> str:
    """Describe the innermost known cause of an exception without using its message. Return ``""`` if there is none."""
    if error is None:
        return ""
    known = next((text for kind, text in CAUSES.items() if isinstance(error, kind)), "")
    if not known and isinstance(error, OSError) and isinstance(error.errno, int):
        known = os.strerror(error.errno).lower()
    if isinstance(error, InvalidSchema) and "SOCKS" in str(error):
        return "the SOCKS proxy needs the package PySocks"
    cause = describe(error.__context__) or known
    return f"the proxy failed: {cause or 'it refused the request'}" if isinstance(error, ProxyError) else cause


def push(url: str, title: str, body: str) -> str:
    """Send a plain text to one URL. Return the reason if that fails, and otherwise ``""``."""
    asset = apprise.AppriseAsset(
        app_id="sotbus",
        app_desc="sotbus",
        image_url_mask="",
        image_url_logo="",
        interpret_emojis=False,
        http_redirects=False,  # a redirected POST becomes a GET, which succeeds and delivers nothing
    )
    service = apprise.Apprise.instantiate(url, asset=asset)
    if service is None:
        return "Apprise does not accept this URL, or its service needs another package"
    name, text = str(service.service_name), apprise.NotifyFormat.TEXT
    body = escape(body, name, is_converted=service.resolve_format(text) != text)
    reason, logger = FailureReason(), logging.getLogger("apprise")
    logger.addHandler(reason)
    try:
        if apprise.Apprise(service, asset=asset).notify(body, title, body_format=text):
            return ""
    finally:
        logger.removeHandler(reason)
    return f"{name}: {reason.text or 'the notification was not accepted'}"


def main() -> int:
    request = json.load(sys.stdin)
    signal.alarm(request["limit_s"])  # ends this process even if the node was killed
    report, sys.stdout = sys.stdout, sys.stderr  # nothing that a library prints may become the reason
    why = push(request["url"], request["title"], request["body"])
    print(why, file=report)
    return 1 if why else 0


if __name__ == "__main__":
    sys.exit(main())
