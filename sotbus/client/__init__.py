"""The side of sotbus that runs in commands and programs, and talks to a node.

Begin with :mod:`~sotbus.client.node`, which finds the node and makes blocking calls. :mod:`~sotbus.client.kept` keeps
connections open for programs that use trio, and :mod:`~sotbus.client.waiting` waits for replies. The package
:mod:`~sotbus.client.session` finds out which session is calling, and reads and sends its mail.
"""
