"""The hooks of coding agents: they join a session, keep it live, report waiting mail, and leave (docs/agents.md)."""
