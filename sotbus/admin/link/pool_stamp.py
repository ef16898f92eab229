"""The stamp in ``pool.json``, whose change makes the hosts of a login pool copy the first host's settings again."""

from __future__ import annotations

import json
import os

from sotbus.admin.setup.record import SetupRecord
from sotbus.config import documents, loader, variables
from sotbus.config.loader import pool_path
from sotbus.config.pool import VERSION, LoginPool, read_pool
from sotbus.node import launch
from sotbus.plugin.defaults import shared_files


def save(pool: LoginPool, record: SetupRecord | None) -> None:
    """Write ``pool.json`` with a current stamp. *Errors*: SotbusError, OSError.

    :param record: the record of a host that is up to date, and so need not enrol again.
    """
    pool.stamp = _stamp(pool)
    if record:
        record.pool = pool.stamp
        record.save()
    path = pool_path(loader.config_folder(os.environ))
    text = json.dumps({"version": VERSION, **vars(pool)}, indent=2) + "\n"
    if text != documents.read(path):
        documents.write(path, text)


def renew(host: str, record: SetupRecord) -> None:
    """Publish a change of this host's config, if it is the first host of a pool. *Errors*: SotbusError, OSError."""
    pool = read_pool(shared_files, loader.config_folder(os.environ))
    if pool and pool.first == host:
        save(pool, record if record.pool == pool.stamp else None)


def _stamp(pool: LoginPool) -> str:
    """Return a hash of all that a host gets when it enrols, so that a setup that changes nothing disturbs no host."""
    first = (os.environ, pool.first)
    config = loader.load(loader.host_file(*first), pool.first, may_be_missing=True)
    saved = variables.read(loader.setup_record(*first))
    home = json.dumps(pool.node["environ"].get("HOME", "~")).strip('"')  # hosts may have it at different paths
    fields = vars(pool) | {"stamp": "", "node": json.dumps(pool.node | {"place": {}}).replace(home, "~")}
    return launch.fingerprint([fields, saved], config)
