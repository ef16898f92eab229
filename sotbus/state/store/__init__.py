"""The node's SQLite database.

:mod:`.store` has its transactions and the records of writes to mailboxes, :mod:`.database` opens and locks the file,
and :mod:`.migrations` has the schema.
"""
