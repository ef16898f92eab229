"""Rows of a Codex transcript, with the fields of 0.183.0 that sotbus reads."""

import json
from datetime import UTC, datetime

TURN = "turn-1"


def append(path, *rows):
    with path.open("a") as file:
        file.writelines(f"{json.dumps(row)}\n" for row in rows)


def event(kind, **fields):
    return {"type": "event_msg", "payload": {"type": kind, **fields}}


def prompt(text):
    return event("item_completed", item={"type": "UserMessage", "content": [{"type": "text", "text": text}]})


def call(call_id, name, arguments, namespace=None):
    item = {"type": "function_call", "name": name, "namespace": namespace, "arguments": json.dumps(arguments)}
    item |= {"call_id": call_id, "internal_chat_message_metadata_passthrough": {"turn_id": TURN}}
    return {"timestamp": datetime.now(UTC).isoformat(), "type": "response_item", "payload": item}


def result(call_id, output=""):
    return {"type": "response_item", "payload": {"type": "function_call_output", "call_id": call_id, "output": output}}


def sleep(call_id, duration_ms=3_600_000):
    return call(call_id, "sleep", {"duration_ms": duration_ms}, "clock")


def question(title):
    return call("asked", "request_user_input_async", {"questions": [{"title": title}]})
