"""Adding and removing the URLs of notifications, for this host and the others that share its file of URLs."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Protocol, cast

import trio

from sotbus.admin.setup import config_migrations, node_steps
from sotbus.admin.setup.control import START_S, NodeControl
from sotbus.client.session import autostart
from sotbus.config import documents, editing, loader, variables
from sotbus.config.pool import members
from sotbus.config.schema import PLUGIN
from sotbus.errors import BadRequest, ConfigError, SotbusError
from sotbus.folder.folder import refresh_folder
from sotbus.machine.files import error_reason
from sotbus.plugin.manager import Plugins
from sotbus.plugin.own_node import OwnNode
from sotbus.protocols import BoxFacts, Notification
from sotbus.state.config import read as read_node_setup
from sotbus.supervision.notify.notifications import build_test
from sotbus.supervision.notify.switch import NOTIFY_PLUGIN
from sotbus.wire.operations import NotifyRequest


class UrlList(Protocol):
    """The ``urls`` of the plugin's waker, which knows their syntax and can test them. No error quotes a URL."""

    path: str
    example: str

    def check_installed(self) -> None:
        """Raise SotbusError if a package is missing."""

    def find(self, text: str) -> list[str]:
        """Return the distinct URLs in a text."""

    def add(self, text: str, url: str) -> str:
        """Return the file's text with a URL. *Errors*: SotbusError if that is malformed, or the file is full."""

    def remove(self, text: str, url: str) -> str:
        """Return the file's text without a URL."""

    async def send(self, url: str, notification: Notification) -> str:
        """Send a notification to one URL. Return the reason if that fails, and otherwise ``""``."""


def running_notifiers(node: NodeControl) -> list[str] | None:
    """Return the names of the node's notifiers, or None if it does not answer. It first looks at its settings."""
    client = autostart.make_node_client(node.client, starts=False)
    try:
        return [found.name for found in client.call(NotifyRequest()).notifiers]
    except SotbusError:
        return None


class NotifierSetup:
    """The editor of a box's URLs, and of the settings that make nodes use them.

    After a change, ``shared_with`` names the other nodes that it applies to. ``problems`` says what is left undone,
    and ``notes`` what else the user should know.

    *Errors* of all methods: SotbusError, OSError.
    """

    def __init__(self, node: NodeControl) -> None:
        self._node = node
        self._host = node.box.declared_host
        self._folder = loader.config_folder(os.environ)
        self._plugins = Plugins.load([NOTIFY_PLUGIN], _raise)
        self.urls = self._url_list(self._host, node.config)
        self.shared_with: list[str] = []
        self.problems: list[SotbusError] = []
        self.notes: list[str] = []

    def stored(self) -> list[str]:
        return self.urls.find(self._read())

    def add(self, url: str) -> bool:
        """Test a URL, store it and enable the plugin. Return whether it is new. A failed test changes nothing."""
        self.urls.add(self._read(), url)
        self._test(url)
        if not self._node.record.node:  # a pool's host enrols first, since that replaces its settings
            autostart.ensure_node(self._node.client, START_S)
            self._node = NodeControl(self._node.box)
            self.urls = self._url_list(self._host, self._node.config)
        before = self._read()
        self._write(after := self.urls.add(before, url))
        try:
            self._switch(self._node.config, is_on=True)
        except (SotbusError, OSError):
            self._write(before)
            raise
        with self._noting(self._host):
            self._update_node(is_on=True)
        for host, config in self._find_siblings().items():
            with self._noting(host):
                self._share_variables(host)
                self._switch(config, is_on=True)
                self.shared_with.append(OwnNode.of(config, host).name)
        return after != before

    def remove(self, url: str) -> bool:
        """Remove a URL, and disable the plugin if none is left. Return whether the URL was stored."""
        before, siblings = self._read(), self._find_siblings()
        after = self.urls.remove(before, url)
        if is_last := not self.urls.find(after):
            self._switch(self._node.config, is_on=False)
        for host, config in siblings.items():
            with self._noting(host):
                if is_last:
                    self._switch(config, is_on=False)
                self.shared_with.append(OwnNode.of(config, host).name)
        if after != before:
            self._write(after)
        if is_last and NOTIFY_PLUGIN not in self._node.config.reread().plugins:
            with self._noting(self._host):
                self._update_node(is_on=False)
        return after != before

    def _url_list(self, host: str, config: loader.Config) -> UrlList:
        self._plugins.require_settings(config)
        facts = BoxFacts(host, "", None, self._node.client.folder.root, config_folder=self._folder)
        [(_, waker)] = self._plugins.wakers(facts)
        return cast(UrlList, cast(Any, waker.inner).urls)

    def _read(self) -> str:
        try:
            return documents.read(self.urls.path)
        except UnicodeDecodeError as error:
            raise ConfigError(f"{self.urls.path}: {error}", hint="correct or delete it") from None

    def _write(self, text: str) -> None:
        path = self.urls.path
        with suppress(FileNotFoundError):
            if os.stat(path).st_mode & 0o077:
                os.chmod(path, 0o600)  # a rewritten file keeps its mode
        if not text and not os.path.islink(path):
            os.unlink(path)
        elif text != self._read():
            documents.write(path, text)

    def _saved_variables(self) -> dict[str, str]:
        names = self._plugins.variables()
        return {name: value for name, value in variables.read(self._node.record.path).items() if name in names}

    def _test(self, url: str) -> None:
        """Send a test from this process, with the variables that the node will have."""
        test = build_test(OwnNode.of(self._node.config, self._host).name)
        chosen = variables.updated(self._saved_variables(), os.environ, self._plugins.variables())
        borrowed = {name: value for name, value in chosen.items() if name not in os.environ}
        os.environ.update(borrowed)
        try:
            why = trio.run(self.urls.send, url, test)
        finally:
            for name in borrowed:
                del os.environ[name]
        if why:
            hint = f"check the URL, which has a form such as {self.urls.example}; behind a proxy, set https_proxy"
            raise BadRequest(f"the test failed: {why}; nothing was changed", hint=hint)

    def _find_siblings(self) -> dict[str, loader.Config]:
        """Return the config of each other host that is set up in this home folder, and has the same file of URLs."""
        refresh_folder(self._folder)
        found = {}
        for host in autostart.hosts_set_up(self._folder):
            if host != self._host:
                with self._noting(host):
                    config = loader.load_own({**os.environ, "SOTBUS_CONFIG": ""}, host)
                    if self._url_list(host, config).path == self.urls.path:
                        found[host] = config
        return found

    def _share_variables(self, host: str) -> None:
        """Give another host of this host's pool the plugin's variables. Other hosts may be on other networks."""
        if self._node.is_recorded and {host, self._host}.issubset(members(self._folder)):
            saved, names = variables.read(record := loader.setup_record(os.environ, host)), self._plugins.variables()
            values = {name: value for name, value in saved.items() if name not in names} | self._saved_variables()
            if values != saved:
                variables.write(record, values)

    def _switch(self, config: loader.Config, *, is_on: bool) -> None:
        self.notes += config_migrations.merge(config)
        if is_on:
            editing.edit(config, lambda settings: settings.enable(NOTIFY_PLUGIN))
            return
        editing.edit(config, _disable)
        rest = config.reread()
        if NOTIFY_PLUGIN in rest.plugins:
            self.notes.append(f"The plugin {NOTIFY_PLUGIN} stays enabled in {rest.locate_plugin(NOTIFY_PLUGIN)[0]}.")
        elif config.plugin_tables.get(NOTIFY_PLUGIN):
            self.notes.append(f"Removed [plugin.{NOTIFY_PLUGIN}] from {config.own_path}.")

    def _update_node(self, *, is_on: bool) -> None:
        """Make this host's node follow the settings.

        It is restarted only if it has not followed, or for new variables: it may have values that override them.
        """
        node, before = self._node, self._saved_variables()
        if node.is_recorded:
            node_steps.record_config(node)
        if not autostart.is_up(node.client):
            if is_on and not autostart.ensure_node(node.client, START_S):
                self.notes.append(f"Nothing is sent until a node runs: {autostart.why_no_node(node.client)}.")
            return
        has_followed = (NOTIFY_PLUGIN in (running_notifiers(node) or ())) == is_on
        if has_followed and not (is_on and before != self._saved_variables()):
            return
        if node.is_recorded and (node.record.unit or not autostart.caller_refusal(node.client)):
            read_node_setup(node.record.node["environ"], None)  # do not stop a node that could not start again
            node_steps.restart(node)
            names = ", ".join(sorted(self._saved_variables())) if is_on else ""
            self.notes.append(f"Restarted the node{names and f', with {names}'}.")
        elif not has_followed:
            raise SotbusError("the running node has not applied the change", hint="restart it")

    @contextmanager
    def _noting(self, host: str) -> Iterator[None]:
        """Put an error into ``problems``, so that one host does not keep the others from being changed."""
        try:
            yield
        except SotbusError as error:
            self.problems.append(SotbusError(f"{host}: {error}", hint=error.hint))
        except OSError as error:
            self.problems.append(SotbusError(f"{host}: {error_reason(error)}", hint="fix that and try again"))


def _disable(settings: editing.ConfigEdit) -> None:
    settings.discard((PLUGIN, NOTIFY_PLUGIN))  # a table without its plugin is an error
    settings.disable(NOTIFY_PLUGIN)


def _raise(error: SotbusError) -> None:
    raise error
