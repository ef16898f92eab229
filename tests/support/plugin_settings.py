"""Read a plugin's table as the node does."""

from sotbus.config.table import TableReader
from sotbus.config.typed_table import typed_table
from sotbus.errors import ConfigError


def settings_of(path, name, table, lines, cls):
    reader = TableReader(path, lambda: lines)
    settings = typed_table(reader, name, table, cls)
    if reader.problems:
        raise ConfigError(str(reader.by_line()[0]))
    return settings
