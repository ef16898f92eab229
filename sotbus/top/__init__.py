"""``sotbus top``: every session of the linked boxes on one screen (docs/top.md).

Only :mod:`sotbus.top.app` and :mod:`sotbus.top.widgets` need Textual.
"""
