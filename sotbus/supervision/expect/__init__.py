"""The watch over questions that await an answer (docs/unattended.md).

Begin with :mod:`.expectations`, which sends a notice if ``send --expect`` gets no answer in time. :mod:`.answers`
decides what counts as one. :mod:`.asks` keeps two agents from waiting for each other in ``ask``.
"""
