"""The session of the calling process: who it is, how it joins the bus, and how it reads its mail.

Commands, hooks and the Python API all act through a :class:`~sotbus.client.session.client.Client`, so begin there. Then
read :mod:`.session`, which identifies the caller; :mod:`.join` and :mod:`.register`, which give it a handle and an
address; :mod:`.record`, which stores its state; and :mod:`.mail`, which finds its mailboxes. The node uses this package
too, to read records and to judge with :mod:`.status` whether a session will read its mail.
"""
