"""Typed calls to a node: :mod:`~sotbus.client.node` blocks, and :mod:`~sotbus.client.kept` is for trio."""
