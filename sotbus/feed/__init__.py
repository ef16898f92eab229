"""The feed: all mail that this box filed or sent away, for ``sotbus human feed`` and ``sotbus top``."""
