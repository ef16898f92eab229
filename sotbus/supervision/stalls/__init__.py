"""The stall watch, which tells the person of work that cannot move on (docs/unattended.md)."""
