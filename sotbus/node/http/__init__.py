"""The HTTP API for scripts and services (docs/http.md). It is imported only if the config enables it."""
