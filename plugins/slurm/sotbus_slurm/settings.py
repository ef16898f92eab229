"""The table ``[plugin.slurm]``."""

from __future__ import annotations

import math
import os
import re
from dataclasses import dataclass

_DESTINATION = re.compile(r"(?:\w[\w.@+-]*@)?\w[\w.+-]*", re.ASCII)
"""A destination that ssh cannot take for an option, and that needs no quotes in a job's name or a command."""


@dataclass(frozen=True)
class SlurmSettings:
    """The rate of queries, and the location of Slurm for a node that lacks the user's environment.

    :param interval_s: the minimum time between two queries, in seconds.
    :param programs: the folder of ``squeue``, ``sacct`` and ``scancel``. If it is empty, ``PATH`` is searched.
    :param conf, conf_server: the values of ``SLURM_CONF`` and ``SLURM_CONF_SERVER`` for those programs.
    :param clusters: the ssh destinations of the clusters that are reached over ssh.
    """

    interval_s: float = 30.0
    programs: str = ""
    conf: str = ""
    conf_server: str = ""
    clusters: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        if not 0 < self.interval_s < math.inf:
            raise ValueError(f"interval_s is {self.interval_s:g}; expected more than 0")
        for name in ("programs", "conf"):
            given = getattr(self, name)
            if given and ("\0" in given or not os.path.isabs(os.path.expanduser(given))):
                raise ValueError(f'{name} is {given!r}; expected an absolute path, or one that begins with "~"')
            object.__setattr__(self, name, os.path.expanduser(given))
        if not self.conf_server.isprintable():
            raise ValueError(f"conf_server is {self.conf_server!r}; expected HOST or HOST:PORT")
        for index, cluster in enumerate(self.clusters):
            if not _DESTINATION.fullmatch(cluster):
                raise ValueError(
                    f"clusters has {cluster!r}; expected HOST or USER@HOST, where HOST may be an alias in ~/.ssh/config"
                )
            if cluster in self.clusters[:index]:
                raise ValueError(f"clusters has {cluster!r} twice; expected each cluster once")
