"""Check that sotbus works on this box, for ``sotbus doctor``. docs/doctor.md lists every check.

Begin with :mod:`.checkup`, which lists and runs the checks. Those in :mod:`.checks` only read, through :mod:`.place`.
The probes in :mod:`.prove` write temporary files. :mod:`.boxes` judges the user's other boxes, for ``doctor --all``.
"""
