"""The ``hermes`` plugin: sessions of hermes. This module imports nothing, so that hooks start fast."""
