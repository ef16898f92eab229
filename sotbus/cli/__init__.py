"""The command line. Each module holds a group of commands, and :mod:`.main` imports only the one that runs."""
