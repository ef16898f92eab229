"""The node's writes to mailboxes.

Begin with :mod:`.writer`, which takes one message and waits until it is on disk. :mod:`.batch` writes the messages that
wait for a mailbox together, and :mod:`.settling` finds out what became of a write that a crash interrupted.
"""
