"""Waking of idle sessions that have unread mail (sot-comm v1, Waking)."""
