"""The send pipeline. Start at :mod:`~sotbus.core.send.pipeline`; the other modules are its values and stages."""
