"""The part of the node that finds work that has ended or is stuck, and tells an agent or the person.

Begin with :mod:`.notices`, through which the other parts send their news. :mod:`.jobs` tracks jobs, :mod:`.expect`
waits for answers, and :mod:`.held` delivers mail that had to wait. :mod:`.stalls` finds what needs the person, and
:mod:`.notify` alerts them. The ``overview`` modules build the rows of ``sotbus top``.
"""
