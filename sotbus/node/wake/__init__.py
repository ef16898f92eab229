"""Wakes idle sessions that have mail: whom, when and how (sot-comm v1, Waking)."""
