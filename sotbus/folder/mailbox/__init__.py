"""One mailbox file: appending, reading, searching and pruning."""
