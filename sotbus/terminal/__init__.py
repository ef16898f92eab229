"""The terminal of a command: its arguments, output and interrupts, and the screen of ``top``."""
