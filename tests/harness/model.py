"""A stand-in for the language model, on loopback.

A request stays open until the scenario takes it and responds with a step (see `apis.py`). The scenario therefore sees
exactly what a model would see, and decides when a turn ends. Conversations with a `steps` prompt answer themselves.
"""

import json
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import takewhile
from threading import Thread

from harness.apis import APIS, ApiError, Chat
from harness.terminal import wait_until

MARK = "steps ["
ERROR = ApiError(400)
"""The step that fails a request."""

OVERLOADED = ApiError(503)
"""The step that fails a request in a way that agents retry."""

DISCONNECT = ApiError(0)
"""The step that closes the connection without a response."""


def steps(*script):
    """Return a prompt to which the model responds with these steps, and then with ``ok``."""
    return f"steps {json.dumps(script)}"


def scripted_step(history):
    """Return the next step of the latest `steps` prompt, or None if there is no such prompt."""
    done = 0
    for role, text in reversed(history):
        done += role == "assistant"
        if role == "user" and MARK in text:
            script, _ = json.JSONDecoder().raw_decode(text[text.index(MARK) + len(MARK) - 1 :])
            return script[done] if done < len(script) else "ok"
    return None


class Request:
    """An open request, with the input that is new since the model's last response."""

    def __init__(self, call):
        history = list(call.history())
        self._tools = call.offered()
        self.thread = call.thread()
        self.everything = "\n".join([json.dumps(call.tools()), *(text for _, text in history)])
        self.response = Future()
        self._new = list(takewhile(lambda entry: entry[0] != "assistant", reversed(history)))[::-1]

    def __repr__(self):
        return f"<Request {self.thread} {[(role, text[-700:]) for role, text in self._new if text]}>"

    def offers(self, prefix):
        return any(name.startswith(prefix) for name in self._tools)

    def text(self, *roles):
        """The new input with these roles; by default, all of it."""
        return "\n".join(text for role, text in self._new if not roles or role in roles)


class Model(ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.pending = []
        self.failing = None
        """The `ApiError` with which every request fails."""
        self.failed = []
        """The conversation of each request that failed because of that."""
        self.answers_repeats = False
        """Whether a request that was answered with text gets the same text if it comes again."""
        self.side_answer = "ok"
        """The answer to a request for a title or a summary."""
        self._answered = {}

    def take(self, matches, what):
        """Wait for a matching request and return it."""
        request = wait_until(lambda: next(filter(matches, self.pending), None), what)
        self.pending.remove(request)
        return request

    def step_for(self, call):
        if call.is_aside():
            return self.side_answer
        if error := self.failing:
            self.failed.append(call.thread())
            return error
        history = list(call.history())
        if step := call.routine_step() or scripted_step(history):
            return step
        if self.answers_repeats and (text := self._answered.get(tuple(history))):
            print(f"a repeated request, answered with: {text}")
            return text
        request = Request(call)
        print(request)
        self.pending.append(request)
        if isinstance(step := request.response.result(), str):
            self._answered[tuple(history)] = step
        return step


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        api = APIS.get(self.path.partition("?")[0])
        if api is None:
            self.send_error(404)
            return
        call = api(json.loads(body), self.headers)
        step = self.server.step_for(call)
        if step == DISCONNECT:
            self.close_connection = True
        elif isinstance(step, ApiError):
            headers, error = call.error(step)
            self._send(step.status, "application/json", json.dumps(error), headers)
        elif api is Chat:
            chunks = [*map(json.dumps, call.events(step)), "[DONE]"]
            self._send(200, "text/event-stream", "".join(f"data: {chunk}\n\n" for chunk in chunks))
        else:
            events = (f"event: {event['type']}\ndata: {json.dumps(event)}\n\n" for event in call.events(step))
            self._send(200, "text/event-stream", "".join(events))

    def _send(self, status, content_type, text, headers=None):
        with suppress(ConnectionError):  # the turn was interrupted
            self.send_response(status)
            self.send_header("Content-Type", content_type)
            self.send_header("Content-Length", str(len(text.encode())))
            for name, value in (headers or {}).items():
                self.send_header(name, str(value))
            self.end_headers()
            self.wfile.write(text.encode())

    def log_message(self, format, *args):
        pass


@contextmanager
def serve_model():
    with Model() as model:
        Thread(target=model.serve_forever).start()
        try:
            yield model
        finally:
            model.shutdown()
