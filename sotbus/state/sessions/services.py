"""The services of a node: registered names, each held by a process or a token.

A name stays registered until it is released, even while the service is down, so that its mail never goes to a session
with the same label. A service without a process authenticates with its token over HTTP.
"""

from __future__ import annotations

import hashlib
import json
import os
import secrets
import threading
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from sotbus.client.session import mail, service_pause, service_stop
from sotbus.client.state_folder import StateMail
from sotbus.errors import BadRequest, Conflict
from sotbus.folder.folder import replace_file
from sotbus.machine.files import read_whole
from sotbus.machine.processes import ProcessId
from sotbus.machine.text import quoted, suggest
from sotbus.plugin.catalog import DEFAULTS
from sotbus.state.store.database import StoreError
from sotbus.wire.address import MAX_SERVICE, is_service
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.resolve.directory import ServiceStatus
from sotbus.wire.resolve.errors import NotFound

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from sotbus.machine.process_watch import Processes
    from sotbus.state.store.store import Store

_COLUMNS = "name, pid, start, pidns, boot, since, token"

TOKEN_BYTES = 32

NO_PROCESS = ProcessId(0, 0, "", "")


@dataclass(frozen=True)
class ServiceRegistration:
    """A service's name, its current or last process, and its registration time in seconds since the epoch.

    :param token: the hash of the service's token; empty if a process holds the name.
    """

    name: str
    process: ProcessId
    since: float
    token: bytes = b""


class ServiceTable(Mapping[str, ServiceStatus]):
    """The services, keyed by lower-case name.

    A service is ``up`` while its process runs, which is checked on each access, unless :meth:`read_stops` has found
    that it has stopped serving. A service with a token is always up.

    Thread-safe; changes are serialized and block on the disk.

    :param state: the state folder. It has a claim file for each service, which tells the readers of the service's
        mailbox which process holds the name (:mod:`sotbus.client.session.mail`).

    *Durability*: a change is synced when its method returns.
    *Errors*: every method that makes a change may raise StoreError; nothing has changed.
    """

    def __init__(self, processes: Processes, store: Store, clock: Callable[[], float], state: str = "") -> None:
        self._state = state
        self._processes = processes
        self._store = store
        self._clock = clock
        self._mutex = threading.Lock()
        self._registered: dict[str, ServiceRegistration] = {}
        self._stopped: dict[str, ProcessId | None] = {}
        self._paused: frozenset[str] = frozenset()
        self._inbox = ""
        self.version = 0  # rises after each change

    def __repr__(self) -> str:
        return f"<ServiceTable {', '.join(self._registered) or 'none'}>"

    def __getitem__(self, key: str) -> ServiceStatus:
        return self._service(self._registered[key])

    def __iter__(self) -> Iterator[str]:
        return iter(tuple(self._registered))

    def __len__(self) -> int:
        return len(self._registered)

    def load(self) -> None:
        """Load the services from the store. *Errors*: StoreError."""
        rows = self._store.read(f"SELECT {_COLUMNS} FROM services")
        with self._mutex:
            self._registered = {name.lower(): _from_row(name, *rest) for name, *rest in rows}
        self._read_pauses()

    def recover(self, *, is_new_store: bool) -> None:
        """Bring the store and the services' claim files into agreement.

        A claim file names a service's process, and holds a backup of its registration. If the store is new, the
        registrations are first restored from these backups. Then each missing or outdated file is rewritten.

        *Errors*: StoreError, OSError.
        """
        folder = os.path.dirname(mail.claim_path(self._state, ""))
        with self._mutex:
            for leaf in os.listdir(folder) if is_new_store else ():
                if leaf.endswith(mail.CLAIM_SUFFIX):
                    with suppress(ValueError, TypeError):
                        *fields, token = json.loads(read_whole(f"{folder}/{leaf}").partition(b"\n")[2])
                        self._save(_from_row(*fields, bytes.fromhex(token)))
            for service in self._registered.values():
                claim = mail.read_claim(self._state, service.name) or ""
                if not claim.startswith(f"{service.process.pid} {service.process.start} "):
                    self._write_claim(service.name, service)
        self._read_pauses()

    def _read_pauses(self) -> None:
        if self._state:
            folder = StateMail(DEFAULTS, self._state, RecipientKind.SERVICE)
            self._paused = frozenset(key for key in self if service_pause.is_registered_paused(folder, key))

    def set_paused(self, name: str, *, is_paused: bool) -> None:
        """Pause or resume a service. *Errors*: OSError."""
        with self._mutex:
            self._set_paused(name.lower(), is_paused=is_paused)

    def _set_paused(self, key: str, *, is_paused: bool) -> None:
        service_pause.set_registered(StateMail(DEFAULTS, self._state, RecipientKind.SERVICE), key, is_paused=is_paused)
        self._paused = self._paused | {key} if is_paused else self._paused - {key}
        self.version += 1

    def reserve(self, name: str, *, is_listed: bool = True) -> None:
        """Keep a name for the person's inbox while this node runs. Nobody can then hold it.

        :param is_listed: also make it a service that is always up.

        *Errors*: Conflict if a service has the name.
        """
        with self._mutex:
            if (there := self.registered(name)) is not None:
                raise Conflict(
                    f"your inbox cannot be called {name}, because a service has that name",
                    hint=f"change [human] inbox or run 'sotbus service release {there.name}', then restart the node",
                )
            if self._state and mail.read_claim(self._state, name) != mail.PERSON_CLAIM:
                self._replace_claim(name, f"{mail.PERSON_CLAIM}\n")
            self._inbox = name.lower()
            if is_listed:
                self._registered[self._inbox] = ServiceRegistration(name, NO_PROCESS, self._clock())

    def is_inbox(self, name: str) -> bool:
        """Check whether a name is reserved for the person's inbox."""
        return bool(name) and name.lower() == self._inbox

    def _check_not_inbox(self, name: str) -> None:
        if self.is_inbox(name):
            raise Conflict(f"{name} is the person's inbox, not a service", hint="choose another name")

    def _write_claim(self, name: str, holder: ServiceRegistration | None) -> None:
        """Write the claim file that tells readers of a service's mailbox which process holds the name.

        Its second line is a backup of the registration. If ``holder`` is None, the file is emptied.

        *Errors*: StoreError.
        """
        if not self._state:
            return
        text = ""
        if holder is not None:
            backup = json.dumps([holder.name, *holder.process, holder.since, holder.token.hex()])
            text = f"{holder.process.pid} {holder.process.start} {secrets.token_hex(8)}\n{backup}\n"
        self._replace_claim(name, text)
        service_stop.clear(StateMail(DEFAULTS, self._state, RecipientKind.SERVICE), name.lower())
        self._stopped.pop(name.lower(), None)

    def _replace_claim(self, name: str, text: str) -> None:
        path = mail.claim_path(self._state, name)
        try:
            replace_file(path, text.encode())
        except OSError as error:
            raise StoreError(f"cannot write {path}: {error.strerror}") from error

    def _save(self, service: ServiceRegistration) -> None:
        values = (service.name.lower(), service.name, *service.process, service.since, service.token)
        sql = f"INSERT OR REPLACE INTO services (key, {_COLUMNS}) VALUES (?, ?, ?, ?, ?, ?, ?, ?)"
        self._store.change(lambda database: database.execute(sql, values))
        self._registered[service.name.lower()] = service
        self.version += 1

    def read_stops(self) -> None:
        """Find out which services' programs have stopped serving. This blocks."""
        folder = StateMail(DEFAULTS, self._state, RecipientKind.SERVICE)
        held = [key for key, service in tuple(self._registered.items()) if service.process != NO_PROCESS]
        self._stopped = {key: service_stop.read(folder, key) for key in held}

    def listed(self) -> list[ServiceStatus]:
        """Return all services. This is safe while another thread releases one."""
        return [self._service(service) for service in tuple(self._registered.values())]

    def _service(self, service: ServiceRegistration) -> ServiceStatus:
        is_always_up = bool(service.token) or self.is_inbox(service.name)
        is_live = is_always_up or self._processes.runs(service.process)
        program = self._stopped.get(service.name.lower())
        is_stopped = is_live and program is not None and self._processes.runs(program)
        is_paused = service.name.lower() in self._paused
        return ServiceStatus(service.name, up=is_live and not is_stopped, is_stopped=is_stopped, is_paused=is_paused)

    def registered(self, name: str) -> ServiceRegistration | None:
        """Return the registration of a name, ignoring case, or None."""
        return self._registered.get(name.lower())

    def held_by(self, process: ProcessId) -> str | None:
        """Return the name of a service that a process holds, or None."""
        return next((service.name for service in tuple(self._registered.values()) if service.process == process), None)

    def all_held_by(self, process: ProcessId | None) -> list[str]:
        """Return the lower-case names of all services that a process holds."""
        return [key for key, service in tuple(self._registered.items()) if service.process == process]

    def held_with(self, token: str) -> str | None:
        """Return the name of the service that a token belongs to, or None."""
        digest = _digest(token)
        found = (
            service.name
            for service in tuple(self._registered.values())
            if secrets.compare_digest(service.token, digest)
        )
        return next(found, None)

    def register_token(self, name: str) -> tuple[ServiceRegistration, str]:
        """Register a name with a new token, which invalidates any earlier token.

        Return the registration and the token; only the token's hash is stored. *Errors*: see :meth:`register`.
        """
        token = secrets.token_urlsafe(TOKEN_BYTES)
        return self.register(name, NO_PROCESS, _digest(token)), token

    def register(self, name: str, process: ProcessId, token: bytes = b"") -> ServiceRegistration:
        """Register a service name for a process.

        If the name belongs to a service that is down, the process takes over the name and its mailbox.

        :param token: the hash of a token that holds the name instead of a process.

        *Errors*: BadRequest for an invalid name; Conflict if another process or a token holds the name, or if it is
        registered with different capitalization.
        """
        if not is_service(name):
            raise BadRequest(
                f"invalid service name: {quoted(name)}",
                hint=f"use 1 to {MAX_SERVICE} characters from A-Za-z0-9_-; anon, sotbus, xmsg and 32 hex digits are "
                "reserved",
            )
        self._check_not_inbox(name)
        with self._mutex:
            there = self.registered(name)
            if there is not None and there.process != process and self._processes.runs(there.process):
                raise Conflict(f"the service {there.name} is already running (pid {there.process.pid})")
            if there is not None and there.token and not token:
                raise Conflict(
                    f"the service {there.name} is registered with a token",
                    hint=f"run 'sotbus service release {there.name}' first",
                )
            if there is not None and there.name != name:
                raise Conflict(
                    f"that service is registered as {there.name}",
                    hint=f"use that name, or run 'sotbus service release {there.name}' first",
                )
            made = ServiceRegistration(name, process, there.since if there is not None else self._clock(), token)
            self._save(made)
            self._write_claim(name, made)
            return made

    def release(self, name: str, family: Collection[ProcessId]) -> None:
        """Unregister a service. Its mailbox is kept for the next service with that name.

        :param family: the calling process and its ancestors.

        *Errors*: NotFound; Conflict if the service's process is still running and is not in ``family``.
        """
        self._check_not_inbox(name)
        with self._mutex:
            there = self.registered(name)
            if there is None:
                hint = suggest(name, self, "run 'sotbus service' to list services")
                raise NotFound(f"no service {quoted(name)} is registered", hint=hint)
            if there.process not in family and self._processes.runs(there.process):
                raise Conflict(
                    f"the service {there.name} is still running (pid {there.process.pid})",
                    hint="stop that process first",
                )
            self._store.change(lambda database: database.execute("DELETE FROM services WHERE key = ?", (name.lower(),)))
            del self._registered[name.lower()]
            self.version += 1
            self._write_claim(name, None)
            if name.lower() in self._paused:
                with suppress(OSError):
                    self._set_paused(name.lower(), is_paused=False)


def _from_row(name: str, *rest: Any) -> ServiceRegistration:
    *process, since, token = rest
    return ServiceRegistration(name, ProcessId(*process), since, token)


def _digest(token: str) -> bytes:
    return hashlib.sha256(token.encode("utf-8", "surrogatepass")).digest()
