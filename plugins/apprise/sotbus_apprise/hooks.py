"""The hooks of the ``apprise`` plugin."""

from __future__ import annotations

from sotbus.api import BoxFacts, Waker, hookimpl
from sotbus_apprise.settings import AppriseSettings

PROXIES = ("http_proxy", "https_proxy", "all_proxy", "no_proxy")
"""The settings of requests and urllib, which read them in lower and in upper case."""


@hookimpl
def sotbus_settings() -> type:
    return AppriseSettings


@hookimpl
def sotbus_environment() -> tuple[str, ...]:
    """Name the variables that decide what Apprise's libraries can reach."""
    return (
        *PROXIES,
        *map(str.upper, PROXIES),
        *("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "NETRC"),  # requests
        *("SSL_CERT_FILE", "SSL_CERT_DIR", "OPENSSL_CONF"),  # OpenSSL, also for email and MQTT
        *("HOSTALIASES", "LOCALDOMAIN", "RES_OPTIONS"),  # the resolver
        *("DBUS_SESSION_BUS_ADDRESS", "DISPLAY", "XAUTHORITY", "GI_TYPELIB_PATH"),  # desktop notifications
    )


@hookimpl
def sotbus_wake(box: BoxFacts) -> Waker:
    from sotbus_apprise.waker import AppriseWaker

    assert isinstance(box.settings, AppriseSettings)
    return AppriseWaker(box.settings.path(box.config_folder))
