"""Loading plugins and calling their hooks, and the base classes that plugins build on.

Plugin authors import :mod:`sotbus.api`, and not this package. To read it, begin with :mod:`.manager`, which calls every
hook through pluggy. From there:

- :mod:`.loading` imports and registers a plugin. :mod:`.guard` and :mod:`.guards` wrap the objects that it returns, so
  that its bugs cannot stop a node.
- :mod:`.catalog` loads a plugin only when a command needs it, with the help of the cached :mod:`.index`.
- :mod:`.defaults` gives the default plugins to the lower packages, and :mod:`.assembly` builds a client from a config.
- :mod:`.folder_delivery`, :mod:`.stream_transport`, :mod:`.base_harness` and :mod:`.installer` have the base classes.
"""
