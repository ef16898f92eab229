"""Everything that a node stores or remembers, and the writers of its mailboxes.

Begin with :mod:`.values`, which has the sender, the outgoing message and the caller that the node's parts exchange.
:mod:`.store` is the database, :mod:`.sessions` knows the recipients, :mod:`.filing` appends to their mailboxes, and
:mod:`.messages` finds a message again.
"""
