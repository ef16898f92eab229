"""Search and follow mail without marking it as read, for ``log``, ``watch``, ``thread``, ``export`` and the feed.

Begin with :mod:`.entry`, a message and its place. :mod:`.reader` finds past mail, :mod:`.follower` new mail, and
:mod:`.scope` decides whose mail a caller may read. :mod:`.search` builds one box's part of the feed, and :mod:`.merger`
combines the boxes.
"""
