"""registry.json: its entries, its text and its lock."""
