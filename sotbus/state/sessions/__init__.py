"""The sessions, subagents and services that this node knows."""
