"""Set up, link and check boxes. The commands in :mod:`sotbus.cli` ask the questions and print the results.

:mod:`.setup` connects a box's agents and starts its node, :mod:`.link` joins two boxes, and :mod:`.doctor` checks one.
"""
