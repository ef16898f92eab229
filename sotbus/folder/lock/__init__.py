"""Locks files, also on mounts that several machines share.

Begin with :mod:`~sotbus.folder.lock.gate`, which lets a machine write to the inboxes only if it locks them as all other
writers do. :mod:`~sotbus.folder.lock.managers` chooses the way of locking for a mount, and
:mod:`~sotbus.folder.lock.holder` decides whether a lock's holder has died.
"""
