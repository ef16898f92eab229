"""File locks, and the decision of who may write to a mailbox."""
