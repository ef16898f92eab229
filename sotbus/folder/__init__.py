"""Reads and writes the comm folder (``~/.sot-comm``), which other programs share in the format of sot-comm v1.

Nothing here opens a socket or needs a node. Begin with :mod:`~sotbus.folder.folder` for the paths, and
:mod:`~sotbus.folder.context` for the object that most functions take. :mod:`~sotbus.folder.mailbox` stores mail,
:mod:`~sotbus.folder.registry` lists the sessions, and :mod:`~sotbus.folder.lock` keeps writers apart.
"""
