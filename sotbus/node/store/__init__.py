"""The node's persistent state: its SQLite database, and the rows of the sessions that it watches."""
