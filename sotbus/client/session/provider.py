"""The environment variables that choose the server to which an agent sends its conversation.

``sotbus spawn --resume`` refuses if they have changed. It never repeats them, since the caller's key would then go to
the old server. So only their digests are kept, and those leave out the credentials in a URL.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence


class ProviderReader(Protocol):
    """The members of a harness that describe its provider."""

    @property
    def provider_variables(self) -> Sequence[str]: ...

    def configured_variables(
        self, environ: Mapping[str, str], folder: str, options: Sequence[Sequence[str]]
    ) -> Mapping[str, str]: ...


SWITCHES = {**dict.fromkeys(("0", "false", "no", "off"), ""), **dict.fromkeys(("true", "yes", "on"), "1")}
"""The other spellings of an unset variable, and of ``1``."""


@dataclass
class Provider:
    """The choice of an agent's model provider.

    :param digests: the digest of each of the harness's ``provider_variables`` that is set.
    :param configured: those that the agent's own settings set, whatever its shell has.
    """

    digests: Mapping[str, str]
    configured: Sequence[str]

    def __post_init__(self) -> None:
        self.digests = dict(self.digests)  # so that a damaged file fails when it is loaded
        self.configured = list(self.configured)

    def list_changes(self, now: Provider) -> list[str]:
        """Describe each variable that differs now, without its values. An edit of the agent's settings is intended."""
        changes = []
        for name in sorted({*self.digests, *now.digests}):
            is_from_settings = name in self.configured and name in now.configured
            if is_from_settings or self.digests.get(name) == now.digests.get(name):
                continue
            if name not in now.digests:
                changes.append(f"{name} was set, and is not set here")
            elif name not in self.digests:
                changes.append(f"{name} was not set, and is set here")
            else:
                changes.append(f"{name} had another value")
        return changes


def find_provider(
    harness: ProviderReader, environ: Mapping[str, str], folder: str, options: Sequence[Sequence[str]]
) -> Provider:
    """Return the provider of an agent with this environment, working folder and restricting options."""
    configured = harness.configured_variables(environ, folder, options)
    effective = {**environ, **configured}
    digests = {}
    for name in harness.provider_variables:
        if value := _normalize(effective.get(name, "")):
            digests[name] = _digest(value)
    return Provider(digests, [name for name in harness.provider_variables if name in configured])


def _normalize(value: str) -> str:
    """Return the part of a value that chooses the server. A URL loses its user, password and query."""
    scheme, separator, rest = value.strip().partition("://")
    if not separator:
        return SWITCHES.get(scheme.lower(), scheme)
    authority, _, path = rest.partition("?")[0].partition("/")
    host = authority.rpartition("@")[2]
    return f"{scheme}://{host}/{path}".rstrip("/")


def _digest(value: str) -> str:
    from hashlib import sha256

    return sha256(ascii(value).encode()).hexdigest()
