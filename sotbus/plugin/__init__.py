"""The plugin system: hooks, the protocols that plugins implement, and the code that loads and guards plugins."""
