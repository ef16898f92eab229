"""Keeps ``registry.json``, the list of the handles in a comm folder.

Begin with :mod:`~sotbus.folder.registry.registry`, which reads and updates the file, and
:mod:`~sotbus.folder.registry.entry` for the fields of one handle. :mod:`~sotbus.folder.registry.lock` guards updates.
"""
