"""Doctor's read-only checks."""
