"""Questions that await an answer: ``send --expect``, and agents that wait in ``ask`` (docs/unattended.md)."""
