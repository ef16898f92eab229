"""Support for a node of release 0.1.0 that is still running after an upgrade.

This module is imported only when such a node responds.
"""

from __future__ import annotations

from sotbus.comm.session.autostart import make_node_client
from sotbus.wire.operations import ToolRequest, TurnRequest

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.comm.session.client import Client
    from sotbus.hook.call import HookCall


def send_subagent_event(event: str, call: HookCall, client: Client) -> None:
    """Send a subagent's hook event directly to a node of release 0.1.0. Other events are ignored.

    Newer nodes learn of subagents from the session's record file, which a 0.1.0 node does not read.

    *Errors*: SotbusError.
    """
    agent_id = call.text("agent_id")
    requests: dict[str, TurnRequest | ToolRequest] = {
        "subagent-start": TurnRequest("begin", agent_id, call.text("agent_type")),
        "subagent-end": TurnRequest("end", agent_id),
        "subagent-tool": ToolRequest("begin", call.text("tool_use_id"), agent_id),
    }
    if event in requests and agent_id:
        make_node_client(client).call(requests[event])
