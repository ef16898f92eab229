"""The node's log."""
