"""A hermes plugin that appends each hook, and each change of the terminal's state, to ``~/events.jsonl``."""

import json
import threading
import time
from functools import partial
from pathlib import Path

HOOKS = (
    *("on_session_start", "on_session_end", "on_session_reset", "on_session_finalize", "pre_llm_call"),
    *("pre_tool_call", "post_tool_call", "transform_tool_result", "pre_approval_request", "post_approval_response"),
    *("subagent_start", "subagent_stop"),
)
BULKY = ("conversation_history", "middleware_trace", "telemetry_schema_version", "api_request_id", "user_message")


def register(ctx):
    lock, last = threading.Lock(), {}

    def note(hook=None, **arguments):
        with lock, Path("~/events.jsonl").expanduser().open("a") as file:
            cli = ctx._manager._cli_ref
            state = cli and {"session_id": cli.session_id, "_agent_running": cli._agent_running}
            if state and state != last:
                last.update(state)
                print(json.dumps({"terminal": state}), file=file)
            if hook:
                kept = {name: value for name, value in arguments.items() if name not in BULKY}
                print(json.dumps({"hook": hook, "arguments": kept}, default=str), file=file)

    def poll():
        while True:
            note()
            time.sleep(0.05)

    for hook in HOOKS:
        ctx.register_hook(hook, partial(note, hook))
    threading.Thread(target=poll, daemon=True).start()
