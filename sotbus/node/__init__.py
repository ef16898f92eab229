"""The node: the daemon of one user on one machine. It delivers mail, wakes agents and talks to other nodes."""
