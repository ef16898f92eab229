"""The ``ssh`` plugin: links through the user's own OpenSSH client, with no open port. Start at :mod:`.hooks`."""
