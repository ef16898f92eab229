"""The session registry, registry.json: its entries, its JSON encoding and its lock."""
