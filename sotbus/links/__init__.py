"""Other nodes: the links to them, requests in both directions, and reloading the peers file."""
