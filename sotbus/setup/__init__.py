"""What ``sotbus setup`` installs, and the control of the node that it starts (docs/setup.md)."""
