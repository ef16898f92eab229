"""The data formats: a message's line in a mailbox, and the frames, requests and results of nodes and clients.

Begin with :mod:`.stored_message`, a message as it is read, and :mod:`.address`. The requests are in :mod:`.operations`
and :mod:`.peer_operations`, and their results in :mod:`.results`; :mod:`.fields` has their base classes. The enums that
several packages share are in :mod:`.kinds`, :mod:`.activity`, :mod:`.receipts`, :mod:`.notices`, :mod:`.needs`,
:mod:`.actions` and :mod:`.link_states`.
"""
