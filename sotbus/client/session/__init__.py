"""The calling session: its identity, its handle, its registration with the node, and its mail."""
