"""The Model Context Protocol server, which offers agents the command line's messaging, with the same errors."""
