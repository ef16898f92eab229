"""Removes what ended sessions leave behind."""
