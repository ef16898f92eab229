"""The node's recipients (sessions, subagents and services), their mailboxes, and the identification of callers."""
