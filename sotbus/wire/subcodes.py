"""The values of an error's ``subcode``, which tells apart errors that have the same ``code`` (docs/protocol.md)."""

EXPIRED = "expired"
"""The request waited too long while the node's process was stopped. Nothing was done."""

STOPPING = "stopping"
"""The node is stopping. Nothing was done."""

OUTDATED = "outdated"
"""The requesting node must be upgraded before this one links with it. Nothing was done."""

INBOX_AWAY = "inbox_away"
"""The hub that was asked works, but cannot reach the spoke that has the person's inbox."""

NO_WAY_BACK = "no_way_back"
"""No link has the right to carry a reply to the sender's node. Nothing was sent."""

NO_OVERSIGHT = "no_oversight"
"""The entry for the asking node lacks what the right ``oversee`` needs. Nothing was done."""

DIALS_ASKER = "dials_asker"
"""As ``no_oversight``, from a node that reaches the asking one over ssh, and so is not meant to grant that right."""

SPOKE_AWAY = "spoke_away"
"""The hub that was asked works, but the spoke that should perform an ``oversee`` request did not answer."""

ELSEWHERE = "elsewhere"
"""The handle's session runs on another host of the comm folder. The error's one candidate is ``HANDLE@HOST``."""

UNKNOWN_OP = "unknown_op"
"""A daemon of sot-comm lacks the operation. It may have given any code, or none."""
