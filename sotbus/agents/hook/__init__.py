"""The commands that a coding agent runs at each event of a session, such as a prompt or a turn's end (docs/agents.md).

They join the session to the bus, record what it is doing, tell it of waiting mail, and leave when it ends. Begin with
:mod:`.events`, which handles one event. It first updates the session's record through :mod:`.reports`, and then works
out what to tell the agent. :mod:`.watcher` is the background hook that wakes an idle session.
"""
