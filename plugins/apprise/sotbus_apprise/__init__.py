"""The ``apprise`` plugin: it notifies the person through ntfy, Slack, email or another service that has a URL."""
