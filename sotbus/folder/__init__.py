"""The comm folder (``~/.sot-comm``) in the sot-comm v1 format: its locks, mailboxes and registry. No sockets."""
