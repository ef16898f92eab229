"""Helpers that several test modules share. Test modules import these, and never each other."""
