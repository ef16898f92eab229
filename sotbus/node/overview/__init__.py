"""The data for ``sotbus top``: sessions and their mail, links, traffic and recent failures."""
