"""The Model Context Protocol server, which gives agents the messaging commands as tools (docs/mcp.md).

Start at :mod:`.tools`, which implements each tool. :mod:`.server` handles the protocol, and :mod:`.relay` is the small
process that an agent starts, which runs the server. The tools' arguments are in :mod:`sotbus.wire.surface`.
"""
