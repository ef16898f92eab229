"""The implementation of the Python API, which programs import from :mod:`sotbus`."""
