"""Link two boxes and unlink them (docs/federation.md)."""
