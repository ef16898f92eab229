"""Clients of a node: :mod:`~sotbus.client.node` makes blocking calls, and :mod:`~sotbus.client.kept` is for trio."""
