"""The ``opencode`` plugin: sessions of opencode. This module imports nothing, so that hooks start fast."""
