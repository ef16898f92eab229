"""The ``filesystem`` plugin: mailboxes on this machine's own disks. Start at :mod:`.hooks`."""
