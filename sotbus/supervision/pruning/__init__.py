"""Removal of the mailboxes, files and database rows that ended sessions leave behind.

Begin with ``pruner``, which does the work of ``sotbus prune --ended``.
"""
