"""The node's operations, one function for each, and the authentication of their callers."""
