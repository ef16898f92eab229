"""This node's certificate files: the identity in them, how long they are valid, and a TLS context."""

from __future__ import annotations

import os
import shlex
import ssl
import stat
import time
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, NoReturn

from cryptography import x509

from sotbus.api import BadRequest, Identity, SotbusError, read_whole
from sotbus_nats import spiffe

if TYPE_CHECKING:
    from sotbus_nats.settings import NatsSettings

WARN_S, WARN_SHARE = 14 * 86400, 1 / 6
"""``doctor`` warns this long before expiry, or in this last share of a shorter lifetime. Automatic renewal usually
comes when a third is left."""

FILE_HINT = "install the correct file, or fix the path in the config"
RENEW = "replace the certificate; the node reloads it automatically"


@dataclass(frozen=True)
class Certificate:
    """What the node's certificate says. Times are seconds since the epoch."""

    path: str
    identity: Identity
    valid_from: float
    expires: float

    def invalid(self) -> str:
        """Why no server accepts it now, or ``""``."""
        if time.time() > self.expires:
            return f"the certificate {self.path} expired on {stamp(self.expires)}"
        if time.time() < self.valid_from:
            return f"the certificate {self.path} is not valid before {stamp(self.valid_from)}; check the clock"
        return ""


def read_certificate(settings: NatsSettings) -> Certificate:
    """It may be expired. *Errors*: BadRequest unless it names exactly one node."""
    path = settings.cert_file
    try:
        found = x509.load_pem_x509_certificate(_read("cert_file", path))
        alternatives = [one.value for one in found.extensions if isinstance(one.value, x509.SubjectAlternativeName)]
    except (ValueError, x509.DuplicateExtension, x509.InvalidVersion):
        raise BadRequest(f"[plugin.nats] cert_file {path} is not a certificate in PEM format", hint=FILE_HINT) from None
    uris = [uri for one in alternatives for uri in one.get_values_for_type(x509.UniformResourceIdentifier)]
    try:
        [identity] = (spiffe.identify(spiffe.address_of(uri)) for uri in uris)
    except ValueError:
        raise BadRequest(
            f"the certificate {path} must have exactly one node URI; its URIs are {uris or 'missing'}",
            hint=f"issue it with one URI as a subject alternative name, {' or '.join(spiffe.FORMS)}; "
            "only DOMAIN may contain dots. In a chain, it must come first",
        ) from None
    identity = replace(identity, check=partial(check, settings))
    return Certificate(path, identity, found.not_valid_before_utc.timestamp(), found.not_valid_after_utc.timestamp())


def tls_context(settings: NatsSettings) -> ssl.SSLContext:
    """A context that trusts only ``ca_file``, and presents the node's certificate. *Errors*: BadRequest."""

    def no_password() -> NoReturn:  # OpenSSL would prompt on the terminal
        raise BadRequest(f"[plugin.nats] key_file {settings.key_file} is encrypted", hint="use an unencrypted key")

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # trust an intermediate CA by itself, as nats-server does
    _read("ca_file", settings.ca_file)
    _read("key_file", settings.key_file)
    try:
        context.load_verify_locations(settings.ca_file)
    except OSError:
        raise BadRequest(
            f"[plugin.nats] ca_file {settings.ca_file} has no certificate in PEM format", hint=FILE_HINT
        ) from None
    try:
        context.load_cert_chain(settings.cert_file, settings.key_file, no_password)
    except OSError as error:
        raise BadRequest(
            f"[plugin.nats] key_file {settings.key_file} cannot be used with {settings.cert_file}: {error}",
            hint="set key_file to the certificate's private key, in PEM format",
        ) from None
    return context


def check(settings: NatsSettings) -> str:
    """Describe the files for ``sotbus doctor``. *Errors*: SotbusError if they need attention."""
    one = read_certificate(settings)
    tls_context(settings)
    if why := one.invalid():
        raise SotbusError(why, hint=RENEW)
    if one.expires - time.time() < min(WARN_S, WARN_SHARE * (one.expires - one.valid_from)):
        raise SotbusError(f"the certificate {one.path} expires soon, on {stamp(one.expires)}", hint=RENEW)
    if os.stat(settings.key_file).st_mode & stat.S_IROTH:
        hint = f"run 'chmod 600 {shlex.quote(settings.key_file)}'; in a pod, set the volume's defaultMode"
        raise SotbusError(f"the key {settings.key_file} is readable by all users", hint=hint)
    return f"the certificate of {spiffe.uri_of(one.identity.address)} is valid until {stamp(one.expires)}"


def stamp(seconds: float) -> str:
    """Format a time for a person, as local time with its zone."""
    local = time.localtime(seconds)
    return time.strftime("%Y-%m-%d %H:%M:%S %z" if local.tm_gmtoff else "%Y-%m-%d %H:%M:%S UTC", local)


def _read(key: str, path: str) -> bytes:
    try:
        if not stat.S_ISREG(os.stat(path).st_mode):
            raise BadRequest(f"[plugin.nats] {key} {path} is not a regular file", hint=FILE_HINT)
        return read_whole(path)
    except OSError as error:
        raise BadRequest(f"cannot read [plugin.nats] {key} {path}: {error.strerror or error}", hint=FILE_HINT) from None
