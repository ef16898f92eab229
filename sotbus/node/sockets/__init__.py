"""The node's Unix sockets.

:mod:`.node_lock` ensures that only one node runs, :mod:`.listener` accepts clients, and :mod:`.connection` reads one
client's requests and writes the responses.
"""
