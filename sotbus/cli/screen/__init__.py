"""``sotbus top``: every session of the linked boxes on one screen (docs/top.md).

:mod:`sotbus.cli.screen.tables`, which ``--once`` prints, does not need Textual.
"""
