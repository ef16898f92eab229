"""Mail as tools for agents that speak the Model Context Protocol: the same sends and errors as on the command line."""
