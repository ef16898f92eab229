"""The probes' helper process. It either holds the lock until it is killed, or acts as the second side of a pair.

It exits when its standard input closes, so it never outlives its parent.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Sequence

from sotbus.admin.doctor.check import ok
from sotbus.admin.doctor.place import Place
from sotbus.admin.doctor.prove.pair import Pair
from sotbus.config import loader
from sotbus.errors import SotbusError
from sotbus.machine.daemon_thread import start_daemon_thread
from sotbus.plugin.catalog import Catalog
from sotbus.plugin.defaults import DefaultBox, DefaultFolder
from sotbus.plugin.index import read_index


def main(
    work: str,
    root: str,
    comm: str,
    machine_id: str | None,
    mountinfo: str,
    plugins: Sequence[str] | None,
    shared_locks: str | None = None,
    config: tuple[str | None, str] = (None, ""),
) -> None:
    """Run the helper process of a probe.

    :param work: ``hold`` to hold the test inbox's lock, or ``prove`` to run the probes as the second test process.
    :param root: the probes' temporary folder.
    :param comm: the real comm folder, which determines the lock manager.
    :param plugins: the plugins that provide lock managers, or None for the default ones.
    :param shared_locks: the mount whose locks are declared to work between machines, if any.
    :param config: the path of the config and the host that reads it. It has the plugins' settings.
    """
    box = DefaultBox("probe", "probe", machine_id, None, mountinfo)
    box.shared_locks = shared_locks
    place = Place(DefaultFolder(comm), box, plugin_names=plugins, plugins=str)  # passed on to the helpers of this one
    place.config = loader.load(*config)
    if plugins is not None:
        index = read_index(plugins, loader.cache_folder(os.environ), config[1])
        box.lock_managers = Catalog(plugins, index, _fail, place.config).lock_managers()
    pair = Pair(place, root)
    if work == "prove":
        from sotbus.admin.doctor.prove.probe import PROOFS, prove_all

        start_daemon_thread(_end_with_input, "sotbus-doctor-input")
        list(prove_all(pair, ("", lambda _: ok("")), PROOFS))
        return
    with pair.contender().lock(exclusive=True):
        sys.stdout.write(".")
        sys.stdout.flush()
        sys.stdin.read()


def _fail(error: SotbusError) -> None:
    raise error


def _end_with_input() -> None:
    sys.stdin.read()
    os._exit(1)


if __name__ == "__main__":
    main(*json.loads(sys.argv[1]))
