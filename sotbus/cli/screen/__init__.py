"""The screen of ``sotbus top``, which shows every session of the linked boxes (docs/top.md).

Begin with :mod:`.app`, which needs Textual. :mod:`.tables` and :mod:`.needs` do not, so other commands use them too.
"""
