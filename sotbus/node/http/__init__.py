"""The HTTP API for scripts and services (docs/http.md). The node imports it only if the config enables it.

Start at :mod:`.routes`, the table from which :mod:`.openapi` builds its document. :mod:`.api` answers a request once
:mod:`.guard` has checked it, and :mod:`.server` runs the listeners.
"""
