"""What ``sotbus top`` shows: sessions with their mail, links, traffic and recent failures."""
