"""The node's dealings with other nodes: it keeps links to them, routes mail over them, and decides what they may do.

Begin with :mod:`.links`, which sends a request to a peer, and :mod:`.routing`, which chooses the node for an address.
:mod:`.remote` sends mail and fetches receipts. :mod:`.rights` checks what a peer asks for, and :mod:`.public` lists
what other users may see. Plugins provide the transports.
"""
