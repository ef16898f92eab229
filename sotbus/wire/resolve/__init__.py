"""Address resolution, which finds the one recipient that an address means, or the reason why there is none.

:mod:`.local` resolves an address against one node's :mod:`.directory`. :mod:`.view` decides among the answers of
several nodes.
"""
