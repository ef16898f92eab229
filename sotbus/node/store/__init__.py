"""The node's persistent state: its SQLite database, which includes the sessions whose processes it watches."""
