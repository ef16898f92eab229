"""A node's knowledge of existing messages: their index, receipts and threads, and the recipients' mute lists."""
