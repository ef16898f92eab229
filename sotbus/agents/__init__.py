"""The entry points of coding agents: their hooks, and the MCP server."""
