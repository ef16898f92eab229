"""The ``pi`` plugin: sessions of Pi. This module imports nothing, so that hooks start fast."""
