"""The ``antigravity`` plugin: sessions of Antigravity. This module imports nothing, so that hooks start fast."""
