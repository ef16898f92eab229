"""A host's config file, ``<host>.toml``, together with its supplement."""

from sotbus.config import loader


def supplement_of(config):
    return config.with_suffix(".supplement.toml")


def load_config(config):
    return loader.load(str(config), None, str(supplement_of(config)))
