"""The handler of ``sotbus service``: it registers, releases and lists the names of services."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.client.session import service_mark
from sotbus.errors import BadRequest
from sotbus.state.values import in_thread
from sotbus.wire import results
from sotbus.wire.actions import ServiceAction

if TYPE_CHECKING:
    from sotbus.client.session.client import Client
    from sotbus.links.routing import Router
    from sotbus.node.handlers.authentication import Authenticator
    from sotbus.state.values import Caller
    from sotbus.wire.operations import ServiceRequest

THREADS = 4


class ServiceNames:
    """The handler, for the trio thread.

    :param client: a client of the comm folder that nothing else uses.
    """

    def __init__(self, auth: Authenticator, router: Router, client: Client) -> None:
        self._auth = auth
        self._router = router
        self._recipients = router.recipients
        self._services = router.recipients.services
        self._client = client
        self._client_thread = trio.CapacityLimiter(1)
        self._threads = trio.CapacityLimiter(THREADS)

    async def answer(self, request: ServiceRequest, caller: Caller, bound_s: float) -> results.Services:
        """Carry out a request's action. *Errors*: SotbusError."""
        if request.action in (ServiceAction.REGISTER, ServiceAction.RELEASE):
            self._router.view.changed()
        if request.action == ServiceAction.REGISTER:
            return await in_thread(partial(self._register, request, caller), bound_s, self._threads)
        if request.action == ServiceAction.RELEASE:
            await self._release(request.name, caller, bound_s)
            return results.Services()
        if request.action == ServiceAction.LIST:
            return await self._list(bound_s)
        raise BadRequest("service: 'action' must be register, release or list")

    def _register(self, request: ServiceRequest, caller: Caller) -> results.Services:
        node = self._recipients.node
        if request.token:
            self._auth.check_on_host(caller)
            registered, token = self._services.register_token(request.name)
            return results.Services(address=f"{registered.name}@{node}", token=token)
        self._auth.check_container(caller)
        process, _ = self._auth.subject(self._auth.family(caller), request.pid, request.start)
        registered = self._services.register(request.name, process)
        return results.Services(address=f"{registered.name}@{node}")

    async def _release(self, name: str, caller: Caller, bound_s: float) -> None:
        """Unregister a service, or else remove the mark of the handle with that name."""
        family = await in_thread(partial(self._auth.family, caller), bound_s, self._threads)
        if self._services.registered(name) is None:
            unmark = partial(service_mark.release, self._client, name)
            if await in_thread(unmark, bound_s, self._client_thread):
                self._router.view.changed()
                return
        await in_thread(partial(self._services.release, name, family.ids), bound_s, self._threads)

    async def _list(self, bound_s: float) -> results.Services:
        now = trio.current_time()
        snapshot = await self._router.snapshot(now + bound_s, since=now)
        listed = await in_thread(partial(self._recipients.list_services, snapshot.agents), bound_s, self._threads)
        return results.Services(
            services=[results.ServiceEntry(name=each.name, up=each.up, paused=each.is_paused) for each in listed]
        )
