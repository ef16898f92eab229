"""The node's records of messages that have been sent: where each is, and what has become of it.

Begin with :mod:`.messages`, which answers requests about a message or a thread. :mod:`.index` finds a message by its
ID, and :mod:`.receipts` works out its state. :mod:`.crossings` and :mod:`.held_table` record mail for other nodes.
"""
