"""A host's config: its file ``<host>.toml``, read over ``config.toml``."""

from sotbus.config import loader


def load_config(config):
    return loader.load(str(config), config.stem, may_be_missing=True)
