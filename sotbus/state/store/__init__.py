"""The node's persistent state, which is kept in one SQLite database."""
