"""The jobs that the node tracks: supervised commands, processes, and the jobs of batch schedulers.

Begin with :mod:`.job`, one tracked job, and :mod:`.table`, which stores it and sends its notice. :mod:`.local` watches
the jobs on this machine, and :mod:`.scheduled` asks schedulers about theirs.
"""
