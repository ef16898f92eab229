"""The implementation of ``sotbus setup``, and control of the node that it starts (docs/setup.md)."""
