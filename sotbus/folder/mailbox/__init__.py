"""Stores one recipient's mail, as a file with one message on each line.

Begin with :mod:`~sotbus.folder.mailbox.inbox`, which appends, and :mod:`~sotbus.folder.mailbox.reader`, which reads the
lines after the recipient's :mod:`~sotbus.folder.mailbox.cursor`. The other modules search and prune a mailbox, and
record which of its requests a service has handled.
"""
