"""The knowledge of a node: its database, sessions, message index and log, and the writers of its mailboxes."""
