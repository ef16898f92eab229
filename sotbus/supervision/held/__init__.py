"""Delivery of the mail that a node holds for another node that it cannot reach.

``courier`` sends it when the link is back, and ``returns`` gives it back to its sender if it cannot be delivered.
"""
