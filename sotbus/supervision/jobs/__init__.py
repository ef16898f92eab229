"""The jobs that the node tracks: supervised commands, processes, and the jobs of batch schedulers."""
