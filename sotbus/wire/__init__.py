"""Data formats: a message's line in a mailbox, and the frames, requests and responses of nodes and clients."""
