"""Everything that a plugin may import from sotbus: ``__all__`` is public, and every other module is private.

Each name is imported on first use, because ``poll`` and the hooks of agents load plugins, and must start fast. A plugin
can import :func:`hookimpl`, :class:`FlockManager` and :class:`Mount` without loading trio.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sotbus.client.session.failure import TurnEvent as TurnEvent
    from sotbus.comm import Folder as Folder
    from sotbus.config.key_file import KeyPair as KeyPair
    from sotbus.config.key_file import fingerprint as fingerprint
    from sotbus.config.key_file import load_key_pair as load_key_pair
    from sotbus.config.peers import Peer as Peer
    from sotbus.config.peers import is_public_key as is_public_key
    from sotbus.errors import BadHandle as BadHandle
    from sotbus.errors import BadRequest as BadRequest
    from sotbus.errors import FilingFailed as FilingFailed
    from sotbus.errors import NoLiveSession as NoLiveSession
    from sotbus.errors import NotHere as NotHere
    from sotbus.errors import NoThread as NoThread
    from sotbus.errors import SotbusError as SotbusError
    from sotbus.errors import TooLarge as TooLarge
    from sotbus.folder.lock.flock import LockTimeoutError as LockTimeoutError
    from sotbus.folder.mailbox.inbox import Inbox as Inbox
    from sotbus.folder.registry.handles import is_handle as is_handle
    from sotbus.hookspecs import hookimpl as hookimpl
    from sotbus.machine import system as system
    from sotbus.machine.files import read_lines_backwards as read_lines_backwards
    from sotbus.machine.files import read_tail as read_tail
    from sotbus.machine.files import read_whole as read_whole
    from sotbus.machine.installation import install_hint as install_hint
    from sotbus.machine.mounts import FileSystem as FileSystem
    from sotbus.machine.mounts import Mount as Mount
    from sotbus.machine.output_limits import OutputLimits as OutputLimits
    from sotbus.machine.processes import arguments_of as arguments_of
    from sotbus.machine.processes import environ_at_start as environ_at_start
    from sotbus.machine.processes import executable_of as executable_of
    from sotbus.machine.processes import is_alive as is_alive
    from sotbus.machine.processes import own_pids as own_pids
    from sotbus.machine.processes import pid_namespace as pid_namespace
    from sotbus.machine.processes import start_ticks as start_ticks
    from sotbus.machine.processes import working_folder_of as working_folder_of
    from sotbus.machine.ssh_command import explain_remote_exit as explain_remote_exit
    from sotbus.machine.ssh_command import shell_over_ssh as shell_over_ssh
    from sotbus.machine.ssh_command import sotbus_over_ssh as sotbus_over_ssh
    from sotbus.machine.text import decode_text as decode_text
    from sotbus.machine.threads import run_in_thread as run_in_thread
    from sotbus.plugin.base_harness import BaseHarness as BaseHarness
    from sotbus.plugin.base_harness import claude_hook_output as claude_hook_output
    from sotbus.plugin.default_locks import FlockManager as FlockManager
    from sotbus.plugin.default_locks import identity_of as identity_of
    from sotbus.plugin.defaults import ancestry as ancestry
    from sotbus.plugin.defaults import harness_name as harness_name
    from sotbus.plugin.defaults import stale_read_reason as stale_read_reason
    from sotbus.plugin.folder_delivery import FolderDelivery as FolderDelivery
    from sotbus.plugin.folder_delivery import StorageDelivery as StorageDelivery
    from sotbus.plugin.harnesses import harness_named as harness_named
    from sotbus.plugin.installer import Installer as Installer
    from sotbus.plugin.installer import Rules as Rules
    from sotbus.plugin.link_delivery import LinkDelivery as LinkDelivery
    from sotbus.plugin.marketplace import MarketplaceInstaller as MarketplaceInstaller
    from sotbus.plugin.options import select_options as select_options
    from sotbus.plugin.stream_settings import StreamSettings as StreamSettings
    from sotbus.plugin.stream_transport import StreamTransport as StreamTransport
    from sotbus.protocols import Addresses as Addresses
    from sotbus.protocols import BoxFacts as BoxFacts
    from sotbus.protocols import Delivery as Delivery
    from sotbus.protocols import Destination as Destination
    from sotbus.protocols import DialError as DialError
    from sotbus.protocols import Filing as Filing
    from sotbus.protocols import Harness as Harness
    from sotbus.protocols import HarnessSession as HarnessSession
    from sotbus.protocols import Identity as Identity
    from sotbus.protocols import Inbound as Inbound
    from sotbus.protocols import JobOutcome as JobOutcome
    from sotbus.protocols import JobStatus as JobStatus
    from sotbus.protocols import LinkMethod as LinkMethod
    from sotbus.protocols import LockManager as LockManager
    from sotbus.protocols import Notification as Notification
    from sotbus.protocols import NotSentError as NotSentError
    from sotbus.protocols import OutcomeUnknownError as OutcomeUnknownError
    from sotbus.protocols import Prompt as Prompt
    from sotbus.protocols import Receipt as Receipt
    from sotbus.protocols import Scheduler as Scheduler
    from sotbus.protocols import Screen as Screen
    from sotbus.protocols import Submitter as Submitter
    from sotbus.protocols import Transport as Transport
    from sotbus.protocols import WakeOutcome as WakeOutcome
    from sotbus.protocols import Waker as Waker
    from sotbus.wire.compact_json import decode_json as decode_json
    from sotbus.wire.compact_json import encode_json as encode_json
    from sotbus.wire.wording import WAKE as WAKE

    # Defined by the bundled plugins, which import this module.
    LOCAL_FILE_SYSTEMS: frozenset[str]
    RECOVER_LOST_LOCKS: str

    def recovers_lost_locks(path: str = RECOVER_LOST_LOCKS) -> bool: ...  # noqa: F821


_HOMES = {
    "TurnEvent": "sotbus.client.session.failure",
    "KeyPair": "sotbus.config.key_file",
    "fingerprint": "sotbus.config.key_file",
    "load_key_pair": "sotbus.config.key_file",
    "Peer": "sotbus.config.peers",
    "is_public_key": "sotbus.config.peers",
    "BadHandle": "sotbus.errors",
    "BadRequest": "sotbus.errors",
    "FilingFailed": "sotbus.errors",
    "NoLiveSession": "sotbus.errors",
    "NotHere": "sotbus.errors",
    "NoThread": "sotbus.errors",
    "SotbusError": "sotbus.errors",
    "TooLarge": "sotbus.errors",
    "Folder": "sotbus.comm",
    "LockTimeoutError": "sotbus.folder.lock.flock",
    "FlockManager": "sotbus.plugin.default_locks",
    "identity_of": "sotbus.plugin.default_locks",
    "Inbox": "sotbus.folder.mailbox.inbox",
    "is_handle": "sotbus.folder.registry.handles",
    "hookimpl": "sotbus.hookspecs",
    "system": "sotbus.machine",
    "read_lines_backwards": "sotbus.machine.files",
    "read_tail": "sotbus.machine.files",
    "read_whole": "sotbus.machine.files",
    "harness_name": "sotbus.plugin.defaults",
    "install_hint": "sotbus.machine.installation",
    "FileSystem": "sotbus.machine.mounts",
    "Mount": "sotbus.machine.mounts",
    "stale_read_reason": "sotbus.plugin.defaults",
    "OutputLimits": "sotbus.machine.output_limits",
    "ancestry": "sotbus.plugin.defaults",
    "arguments_of": "sotbus.machine.processes",
    "environ_at_start": "sotbus.machine.processes",
    "executable_of": "sotbus.machine.processes",
    "is_alive": "sotbus.machine.processes",
    "own_pids": "sotbus.machine.processes",
    "pid_namespace": "sotbus.machine.processes",
    "start_ticks": "sotbus.machine.processes",
    "working_folder_of": "sotbus.machine.processes",
    "explain_remote_exit": "sotbus.machine.ssh_command",
    "shell_over_ssh": "sotbus.machine.ssh_command",
    "sotbus_over_ssh": "sotbus.machine.ssh_command",
    "decode_text": "sotbus.machine.text",
    "run_in_thread": "sotbus.machine.threads",
    "BaseHarness": "sotbus.plugin.base_harness",
    "claude_hook_output": "sotbus.plugin.base_harness",
    "FolderDelivery": "sotbus.plugin.folder_delivery",
    "StorageDelivery": "sotbus.plugin.folder_delivery",
    "harness_named": "sotbus.plugin.harnesses",
    "Installer": "sotbus.plugin.installer",
    "Rules": "sotbus.plugin.installer",
    "LinkDelivery": "sotbus.plugin.link_delivery",
    "MarketplaceInstaller": "sotbus.plugin.marketplace",
    "select_options": "sotbus.plugin.options",
    "StreamSettings": "sotbus.plugin.stream_settings",
    "StreamTransport": "sotbus.plugin.stream_transport",
    "Addresses": "sotbus.protocols",
    "BoxFacts": "sotbus.protocols",
    "Delivery": "sotbus.protocols",
    "Destination": "sotbus.protocols",
    "DialError": "sotbus.protocols",
    "Filing": "sotbus.protocols",
    "Harness": "sotbus.protocols",
    "HarnessSession": "sotbus.protocols",
    "Identity": "sotbus.protocols",
    "Inbound": "sotbus.protocols",
    "JobOutcome": "sotbus.protocols",
    "JobStatus": "sotbus.protocols",
    "LinkMethod": "sotbus.protocols",
    "LockManager": "sotbus.protocols",
    "Notification": "sotbus.protocols",
    "NotSentError": "sotbus.protocols",
    "OutcomeUnknownError": "sotbus.protocols",
    "Prompt": "sotbus.protocols",
    "Receipt": "sotbus.protocols",
    "Scheduler": "sotbus.protocols",
    "Screen": "sotbus.protocols",
    "Submitter": "sotbus.protocols",
    "Transport": "sotbus.protocols",
    "WakeOutcome": "sotbus.protocols",
    "Waker": "sotbus.protocols",
    "decode_json": "sotbus.wire.compact_json",
    "encode_json": "sotbus.wire.compact_json",
    "WAKE": "sotbus.wire.wording",
    "LOCAL_FILE_SYSTEMS": "sotbus_filesystem.file_systems",
    "recovers_lost_locks": "sotbus_nfs.file_systems",
}
"""The module of each name. It must match the imports above, which only type checkers read."""

__all__ = sorted(_HOMES)


def __getattr__(name: str) -> object:
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_HOMES[name]), name)


def __dir__() -> list[str]:
    return __all__
