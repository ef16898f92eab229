"""The parts of Anthropic's messages API and of OpenAI's responses and chat completions APIs that the agents need.

A response is one *step*: a string is text and ends the turn; ``{"run": COMMAND}`` calls the shell tool;
``{"tool": NAME, "given": {...}}`` calls another tool; ``{"child": PROMPT}`` starts a subagent; ``{"wait": true}`` waits
for Codex's subagents; an `ApiError` fails the request.

Codex's default model calls most tools from a script, and so do these steps. If such a script yields, the stand-in waits
for its end. With ``{"script": JAVASCRIPT}`` it does not: the scenario gets the request that says "Script running".
``{"function": NAME, "given": {...}}`` calls a tool without a script, such as ``wait`` or ``clock__sleep``.

Claude Code defers some tools, and all of MCP. The stand-in loads such a tool with ``ToolSearch`` before its first call.

We wrote the error responses after the APIs' documentation and the agents' code. None was recorded from a real service.
"""

import json
import re
import time
from dataclasses import dataclass
from itertools import chain, count, takewhile

USAGE = {"input_tokens": 10, "output_tokens": 10}
NUMBERS = count(1)

AWAITED = "call_awaited_"
"""Starts the ID of a call whose script the stand-in waits for."""

WAITING = "call_waiting_"
"""Starts the ID of such a wait, which scenarios do not see."""

POSTPONED = {}
"""The steps whose tool is being loaded, by the ID of the search. A search and its call count as one response."""

YIELDED = re.compile(r"Script running with cell ID (\S+)")

SECRET = "sk-made-up-0123456789abcdef"
"""Part of every error's text, which sotbus must never repeat."""

ERROR_TYPES = {
    400: ("invalid_request_error", "invalid_request_error"),
    401: ("authentication_error", "invalid_api_key"),
    429: ("rate_limit_error", "rate_limit_exceeded"),
    503: ("overloaded_error", "server_error"),
    529: ("overloaded_error", "server_error"),
}
"""Anthropic's and OpenAI's names for each status."""


@dataclass(frozen=True)
class ApiError:
    """The step that fails a request with an HTTP status.

    :param resets_at: for 429, when the limit resets, in seconds since the epoch.
    :param is_plan: for 429, whether it is a subscription's usage limit; see `Home.subscribe`.
    """

    status: int
    resets_at: float = 0
    is_plan: bool = False

    @property
    def text(self):
        return f"{'overloaded' if self.status >= 500 else 'simulated API error'} ({SECRET})"

    @property
    def retry_after(self):
        return {"retry-after": max(1, round(self.resets_at - time.time()))} if self.resets_at else {}


def text_of(content):
    if isinstance(content, str):
        return content
    # The real API encrypts the messages between Codex's agents. The stand-in's remain plain text.
    return "\n".join(part.get("text") or part.get("encrypted_content", "") for part in content)


def unescaped(printed):
    """Read a tool's result, which a script has printed as JSON. Other text, such as a cut result, stays as it is."""
    try:
        result = json.loads(printed)
    except ValueError:
        return printed
    match result:
        case {"output": str(text), **rest}:
            return f"{json.dumps(rest)}\n{text}"
        case {"content": list(parts)}:
            return text_of(parts)
    return printed


def tool_names(tools):
    """Yield the name of each tool and namespace. A tool in a namespace is ``NAMESPACE__NAME``."""
    for tool in tools:
        name = tool.get("function", tool).get("name", "")
        yield name
        prefix = "" if name == "functions" else f"{name}__"
        yield from (prefix + inner for inner in tool_names(tool.get("tools", ())))


class Call:
    """A request to one of the APIs."""

    def __init__(self, body, headers):
        self.body, self.headers = body, headers

    def tools(self):
        """The definitions of the tools."""
        return self.body.get("tools") or []

    def offered(self):
        """The names of the tools that the model is told of."""
        return list(tool_names(self.tools()))

    def is_aside(self):
        """Whether it asks for a title or a summary, and is no part of a turn."""
        return not self.tools()

    def routine_step(self):
        """The step that any model would take now, if there is one."""


class Anthropic(Call):
    """A request from Claude Code."""

    def offered(self):
        return super().offered() + self._deferred()

    def routine_step(self):
        responses = [message for message in self.body["messages"] if message["role"] == "assistant"]
        return self._postponed_by(responses[-1]) if responses else None

    def thread(self):
        """The ID of the subagent, or else of the conversation."""
        return self.headers["x-claude-code-agent-id"] or json.loads(self.body["metadata"]["user_id"])["session_id"]

    def history(self):
        """Yield (role, text); tool results have the role ``tool``."""
        is_searching = False
        for message in self.body["messages"]:
            role, content = message["role"], message["content"]
            if role == "assistant":
                completes_step = is_searching
                is_searching = bool(self._postponed_by(message))
                if completes_step:
                    continue
            if isinstance(content, list):
                yield from (("tool", text_of(part["content"])) for part in content if part["type"] == "tool_result")
            yield role, text_of(content)

    def events(self, step):
        number = next(NUMBERS)
        if isinstance(step, str):
            block, delta = {"type": "text", "text": ""}, {"type": "text_delta", "text": step}
        else:
            call_id = f"toolu_{number:024}"
            name, values = self._call(step)
            needs_search = name in self._deferred() and name not in self._loaded()
            if needs_search and not self.routine_step():
                POSTPONED[call_id] = step
                values = {"query": f"select:{','.join(self._siblings(name))}"}
                name = "ToolSearch"
            block = {"type": "tool_use", "id": call_id, "name": name, "input": {}}
            delta = {"type": "input_json_delta", "partial_json": json.dumps(values)}
        message = {"id": f"msg_{number:024}", "type": "message", "role": "assistant", "model": self.body["model"]}
        yield {"type": "message_start", "message": message | {"content": [], "stop_reason": None, "usage": USAGE}}
        yield {"type": "content_block_start", "index": 0, "content_block": block}
        yield {"type": "content_block_delta", "index": 0, "delta": delta}
        yield {"type": "content_block_stop", "index": 0}
        reason = "end_turn" if isinstance(step, str) else "tool_use"
        yield {"type": "message_delta", "delta": {"stop_reason": reason, "stop_sequence": None}, "usage": USAGE}
        yield {"type": "message_stop"}

    def error(self, step):
        """Return the headers and the body of a failed response."""
        plan = {"status": "rejected", "reset": int(step.resets_at), "representative-claim": "five_hour"}
        headers = {f"anthropic-ratelimit-unified-{name}": value for name, value in plan.items() if step.is_plan}
        error = {"type": ERROR_TYPES[step.status][0], "message": step.text}
        return headers | step.retry_after, {"type": "error", "error": error}

    def _deferred(self):
        """The names of the deferred tools, which a notice lists one per line."""
        notices = (text for _, text in self.history() if "ToolSearch" in text)
        return re.findall(r"^[\w-]+$", "\n".join(notices), re.MULTILINE)

    def _siblings(self, name):
        """Return all the deferred tools of this tool's MCP server, or else only this tool."""
        server = name.rpartition("__")[0]
        return [other for other in self._deferred() if other.startswith(server)] if server else [name]

    def _loaded(self):
        return re.findall(r'"type": "tool_reference", "tool_name": "([\w-]+)"', json.dumps(self.body["messages"]))

    @staticmethod
    def _postponed_by(message):
        """Return the step for which this message searches a tool, or None."""
        parts = message["content"] if isinstance(message["content"], list) else ()
        return next((POSTPONED[part["id"]] for part in parts if part.get("id") in POSTPONED), None)

    def _call(self, step):
        if "run" in step:
            return "Bash", {"command": step["run"], "description": "Run a command"} | step.get("more", {})
        if "child" in step:
            return "Agent", {"description": "A part of the work", "prompt": step["child"]}
        return step["tool"], step["given"]


class OpenAI(Call):
    """A request from Codex, with the same methods as `Anthropic`."""

    def tools(self):
        added = [item["tools"] for item in self.body["input"] if item.get("type") == "additional_tools"]
        return list(chain(super().tools(), *added))

    def offered(self):
        """A script's tools are declared in the description of ``exec``. Deferred ones show only their namespace."""
        declared = re.findall(r"declare const tools: \{ (\w+)\(", json.dumps(self.tools()))
        notices = [text for role, text in self.history() if role == "developer"]
        lists = re.findall(r"<tools>.*?</tools>", "\n".join(notices), re.DOTALL)
        return super().offered() + declared + re.findall(r"^- (\w+)", "\n".join(lists), re.MULTILINE)

    def is_aside(self):
        wants_json = "format" in (self.body.get("text") or {})
        return wants_json or super().is_aside()

    def routine_step(self):
        results = [item for item in self.body["input"] if "output" in item]
        if not results or not results[-1].get("call_id", "").startswith((AWAITED, WAITING)):
            return None
        yielded = YIELDED.match(text_of(results[-1]["output"]))
        return yielded and {"function": "wait", "given": {"cell_id": yielded[1]}, "id": WAITING}

    def thread(self):
        return self.body["client_metadata"]["thread_id"]

    def history(self):
        for item in self.body["input"]:
            kind = item.get("type", "message")
            if kind == "message":
                yield item["role"], text_of(item["content"])
            elif kind == "agent_message":
                yield "user", text_of(item["content"])
            elif kind.endswith("_call") and not item["call_id"].startswith(WAITING):
                yield "assistant", ""
            elif isinstance(item.get("output"), list):
                yield "tool", "\n".join(unescaped(part.get("text", "")) for part in item["output"])
            elif "output" in item:
                yield "tool", item["output"]

    def events(self, step):
        number = next(NUMBERS)
        if isinstance(step, str):
            content = [{"type": "output_text", "text": step, "annotations": []}]
            item = {"type": "message", "role": "assistant", "id": f"msg_{number}", "content": content}
        else:
            item = self._item(step, number)
        response = {"id": f"resp_{number}"}
        yield {"type": "response.created", "response": response}
        yield {"type": "response.output_item.done", "output_index": 0, "item": item}
        yield {"type": "response.completed", "response": response | {"usage": USAGE | {"total_tokens": 20}}}

    def error(self, step):
        if not step.is_plan:
            name = ERROR_TYPES[step.status][1]
            return step.retry_after, {"error": {"type": name, "code": name, "message": step.text}}
        window = {"used-percent": 100, "window-minutes": 300, "reset-at": int(step.resets_at)}
        error = {"type": "usage_limit_reached", "message": step.text, "plan_type": "plus"}
        headers = {f"x-codex-primary-{name}": value for name, value in window.items()}
        return headers, {"error": error | {"resets_at": int(step.resets_at)}}

    def _item(self, step, number):
        script = {"type": "custom_tool_call", "id": f"ctc_{number}", "name": "exec"}
        if "script" in step:
            return script | {"call_id": f"call_{number}", "input": step["script"]}
        tool, values = self._call(step)
        direct = set(tool_names(self.tools()))
        needs_script = "exec" in direct and tool not in direct and "function" not in step
        if needs_script:
            source = f"text(await tools.{tool}({json.dumps(values)}))"
            return script | {"call_id": f"{AWAITED}{number}", "input": source}
        namespace, _, name = tool.rpartition("__")
        item = {"type": "function_call", "id": f"fc_{number}", "call_id": f"{step.get('id', 'call_')}{number}"}
        return item | {"name": name, "namespace": namespace or None, "arguments": json.dumps(values)}

    def _call(self, step):
        if "run" in step:
            return "exec_command", {"cmd": step["run"]} | step.get("more", {})
        if "child" in step:
            return self._spawn(step["child"])
        if "wait" in step:
            return self._wait_for_children()
        return step.get("function") or step["tool"], step["given"]

    def _spawn(self, prompt):
        if "collaboration" in self.offered():
            given = {"task_name": f"part_{next(NUMBERS)}", "message": prompt, "fork_turns": "none"}
            return "collaboration__spawn_agent", given
        return "multi_agent_v1__spawn_agent", {"message": prompt}

    def _wait_for_children(self):
        if "collaboration" in self.offered():
            return "collaboration__wait_agent", {}
        started = [json.loads(text) for role, text in self.history() if role == "tool" and '"agent_id"' in text]
        return "multi_agent_v1__wait_agent", {"targets": [child["agent_id"] for child in started]}


class Chat(Call):
    """A chat completions request, with the same methods. Its steps are text or ``{"tool": ...}``."""

    def thread(self):
        """The requests name no conversation, so the unique word of its first prompt stands for it."""
        opening = takewhile(lambda entry: entry[0] != "assistant", self.history())
        prompts = " ".join(text for role, text in opening if role == "user")
        words = re.findall(r"(?:prompt|subtask)-[0-9a-f]{8}", prompts)
        return words[0] if words else "unprompted"

    def history(self):
        for message in self.body["messages"]:
            yield message["role"], text_of(message.get("content") or "")

    def events(self, step):
        number = next(NUMBERS)
        if isinstance(step, str):
            delta, reason = {"content": step}, "stop"
        else:
            function = {"name": step["tool"], "arguments": json.dumps(step["given"])}
            call = {"index": 0, "id": f"call_{number}", "type": "function", "function": function}
            delta, reason = {"tool_calls": [call]}, "tool_calls"
        chunk = {"id": f"chat_{number}", "object": "chat.completion.chunk", "created": 0, "model": self.body["model"]}
        yield chunk | {"choices": [{"index": 0, "delta": {"role": "assistant", **delta}, "finish_reason": None}]}
        yield chunk | {"choices": [{"index": 0, "delta": {}, "finish_reason": reason}]}

    error = OpenAI.error


APIS = {"/v1/messages": Anthropic, "/v1/responses": OpenAI, "/v1/chat/completions": Chat}
