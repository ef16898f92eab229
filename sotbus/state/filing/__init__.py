"""Writing to mailboxes: the queues of waiting messages, their batches, and recovery after a crash."""
