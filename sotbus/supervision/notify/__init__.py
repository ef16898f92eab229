"""Notifications that tell the person of stalls, and of mail in their inbox.

Begin with ``notifications``, which queues alerts for each notifier and retries them. ``wording`` builds an alert, and
``digest`` merges several into one notification.
"""
