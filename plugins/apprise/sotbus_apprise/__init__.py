"""Notifications for the person through Apprise, which reaches ntfy, Slack, email and other services by URL."""
