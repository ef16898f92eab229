"""The request with which ``sotbus doctor`` asks whether the node runs with its present files."""

from sotbus.wire.fields import Request, Result


class Edits(Result):
    """The names of the settings and the peers whose files differ from what the node runs with."""

    settings: list[str]
    peers: list[str]


class EditsRequest(Request[Edits], op="sotbus.edits", for_agents=False):
    """A request for the edits of the config and the peers file that the node has not applied."""
