"""The later life of held mail: its delivery, its return to the sender, and the requests about it."""
