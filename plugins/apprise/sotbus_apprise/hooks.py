"""The hooks of the ``apprise`` plugin."""

from __future__ import annotations

from sotbus.api import BoxFacts, Waker, hookimpl
from sotbus_apprise.settings import AppriseSettings


@hookimpl
def sotbus_settings() -> type:
    return AppriseSettings


@hookimpl
def sotbus_wake(box: BoxFacts) -> Waker:
    from sotbus_apprise.waker import AppriseWaker

    assert isinstance(box.settings, AppriseSettings)
    return AppriseWaker(box.settings.path(box.config_folder))
