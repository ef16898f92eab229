"""The ``slurm`` plugin: tracking of Slurm jobs from a login node. Its hooks are in :mod:`.hooks`."""
