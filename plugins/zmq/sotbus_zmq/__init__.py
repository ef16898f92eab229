"""The ``zmq`` plugin: encrypted, authenticated links between boxes over ZeroMQ. Its hooks are in :mod:`.hooks`.

Short-lived commands load the hooks too, so this module imports nothing, and ZeroMQ is imported only to make a link.
"""
