"""A real slurmdbd with MariaDB, inside the namespaces of a test cluster."""

from __future__ import annotations

from support.slurm_cluster import USERS, SlurmCluster, wait_for
from support.tools import require_tool

START = """\
mkdir /run/database
mount -t tmpfs tmpfs /etc/mysql
options="--no-defaults --datadir=/run/database --innodb-log-file-size=8M --innodb-buffer-pool-size=32M"
mariadb-install-db $options --skip-test-db > /var/log/mariadb.log
mariadbd $options --user=root --socket=/run/database/socket --bind-address=127.0.0.1 >> /var/log/mariadb.log 2>&1 &
until mariadb --socket=/run/database/socket -e "GRANT ALL ON *.* TO slurm@localhost IDENTIFIED BY 'slurm'"; do
    kill -0 $!
    sleep 0.2
done
install -m 600 /dev/stdin /etc/slurm/slurmdbd.conf <<END
DbdHost=login1
SlurmUser=root
LogFile=/var/log/slurmdbd.log
PidFile=/run/slurmdbd.pid
StorageType=accounting_storage/mysql
StorageHost=127.0.0.1
StorageUser=slurm
StoragePass=slurm
END
slurmdbd
for config in /etc/slurm/slurm.conf /run/site/slurm.conf; do
    [ -e $config ] || continue
    echo AccountingStorageType=accounting_storage/slurmdbd >> $config
    echo AccountingStorageHost=login1 >> $config
done
"""
"""The second config is that of the logins to a ``RemoteCluster``."""


def add_accounting(cluster: SlurmCluster) -> None:
    """Start the database and slurmdbd, and put the users in the account ``lab``. Skip the test if a tool is missing."""
    require_tool("slurmdbd", "slurmdbd")
    require_tool("mariadbd", "mariadb-server")
    with cluster.outage():
        cluster.run("sh", "-ec", START, user="root")
        wait_for(lambda: cluster.run("sacctmgr", "list", "cluster", check=False).returncode == 0, "slurmdbd")
        for words in (("cluster", "lab"), ("account", "lab"), ("user", ",".join(USERS), "account=lab")):
            cluster.run("sacctmgr", "--immediate", "add", *words, user="root")
