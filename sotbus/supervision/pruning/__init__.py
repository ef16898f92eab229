"""Removal of the mailboxes, files and database rows that ended sessions leave behind."""
