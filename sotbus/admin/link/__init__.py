"""Link and unlink boxes, and manage login pools (docs/federation.md).

Begin with :mod:`.pairing`, the steps of ``sotbus link``. Each box reports its :mod:`.facts`, :mod:`.planning` decides
without I/O, and :mod:`.local` makes the changes on each box, reached through :mod:`.ssh` if necessary.
:mod:`.inviting` links with another person, and :mod:`.own_boxes` finds the way to a box for ``sotbus on``.
"""
