"""The probes of ``sotbus doctor``, which test locks and mail with real processes and temporary files.

Two processes contend for an inbox's lock, on this box (:mod:`.probe`) or on two boxes (:mod:`.peer`). Both use the
tests in :mod:`.proofs`. :mod:`.round_trip` sends mail through the node.
"""
