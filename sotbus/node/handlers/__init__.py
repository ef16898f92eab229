"""The handlers of the requests that a node accepts.

Begin with :mod:`.table`, which gives each operation its handler and says who may call it. :mod:`.agents` serves local
senders, and :mod:`.peers` other nodes. :mod:`.authentication` finds out which session a caller belongs to.
"""
