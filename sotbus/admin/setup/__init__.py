"""Set up a box for ``sotbus setup``, undo that, and stop or start its node (docs/setup.md).

Begin with :mod:`.plan`: each ``*_steps`` module adds changes to a plan, which is shown before any of them is made.
:mod:`.record` remembers what was done, for autostart and for ``setup --remove``.
"""
