"""Notifications for the person: of mail in their inbox, and of stalls."""
