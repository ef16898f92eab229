"""Text for the person's terminal, shared by the commands and the screen of ``top``."""
