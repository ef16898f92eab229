"""The stall watch, which tells the person of work that cannot move on (docs/stalls.md)."""
