"""Reads, checks and edits configuration: the config file, the peers file, the key file and other programs' settings.

Begin with :mod:`~sotbus.config.loader`, which declares every key of the config file, and :mod:`~sotbus.config.peers`,
which does so for the peers file. :mod:`~sotbus.config.documents` edits a file and keeps its comments and layout.
"""
