"""The node: the daemon of one user on one machine, which delivers mail, wakes agents and talks to other nodes.

Begin with :mod:`.node`, which starts and stops it, and :mod:`.wiring`, which builds its parts and connects them.
Requests arrive through :mod:`.sockets`, :mod:`.http` or a link, and :mod:`.handlers` answers them.
"""
