"""Notifications for the person: of mail in their inbox, of paused sessions, and of sessions that wait at a dialog."""
