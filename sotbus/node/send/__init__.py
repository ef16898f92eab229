"""The send pipeline. Start at :mod:`~sotbus.node.send.pipeline`; the other modules are its values and stages."""
