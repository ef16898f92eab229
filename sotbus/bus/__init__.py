"""The implementation of the Python API, which programs import from :mod:`sotbus`.

Start at :mod:`.bus`, which has the trio ``Bus``, and :mod:`.values`, which has what it returns. :mod:`.portal` runs
that bus in a thread for :mod:`sotbus.sync` and :mod:`sotbus.aio`. :mod:`.server` and the ``service`` modules implement
``Bus.serve``. Commands use this package too: :mod:`.mailer` chooses how a message travels, :mod:`.feed` reads past
mail, and :mod:`.jobs` starts jobs.
"""
