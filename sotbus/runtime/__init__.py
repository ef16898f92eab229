"""Worker threads, their limit per mount, timers, and mailbox watching."""
