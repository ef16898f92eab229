"""The lock managers of a list of plugins, as a command finds them."""

from sotbus.plugin.catalog import Catalog
from sotbus.plugin.index import read_index


def resolve(names, report, config=None):
    return Catalog(names, read_index(names, "", "vm"), report, config).lock_managers()
