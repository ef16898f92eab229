"""The node's log. :mod:`.log` queues and writes events, and :mod:`.formatter` turns each into a line."""
