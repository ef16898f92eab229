"""sotbus's names for the session events that an agent program reports through its hooks.

``tool`` comes after a tool use, ``subagent-tool`` before one, ``blocked`` when the session waits for a person, and
``turn-abort`` when an interrupt or an error ends a turn.
"""

BOUNDS_S = {
    "start": 20.0,
    "prompt": 3.0,
    "tool": 3.0,
    "subagent-tool": 3.0,
    "blocked": 3.0,
    "turn-end": 15.0,
    "turn-abort": 2.5,
    "subagent-start": 5.0,
    "subagent-end": 10.0,
    "end": 2.5,
    "rename": 3.0,
}
"""The timeout of the hook for each event, in seconds."""

HOOK_EVENTS = tuple(event for event in BOUNDS_S if event != "rename")
"""The events that a harness has by default. Installers that were written before ``rename`` add a hook for each."""
