"""The reading of past and arriving mail, for ``log``, ``watch``, ``thread``, ``export`` and the feeds."""
