"""``sotbus doctor``: checks that sotbus works on this box.

The functions in ``checks`` read a :class:`.place.Place` and change nothing; :mod:`.checkup` lists and runs them. The
probes in ``prove`` write to temporary files: two processes test the inbox lock, on this box (:mod:`.prove.probe`) or on
two boxes (:mod:`.prove.peer`). ``docs/doctor.md`` lists every check.
"""
