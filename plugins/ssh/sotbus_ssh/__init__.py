"""A transport over the user's own OpenSSH client, with no open port and no forwarding (docs/links.md)."""
