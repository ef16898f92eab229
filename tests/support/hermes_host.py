"""A stand-in for hermes. It loads the installed plugin, and calls one of its own functions for each line of input."""

import importlib.util
import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar, copy_context
from pathlib import Path
from queue import Queue
from types import SimpleNamespace

hooks, tools = {}, {}
ctx = SimpleNamespace(
    register_hook=hooks.__setitem__,
    register_tool=lambda name, handler, **_: tools.update({name: handler}),
    _manager=SimpleNamespace(_cli_ref=None),
)
prompts = Queue()
in_review = ContextVar("in_review", default=False)


def load(folder):
    sys.modules["tools.skill_provenance"] = SimpleNamespace(is_background_review=in_review.get)
    spec = importlib.util.spec_from_file_location("sotbus_plugin", Path(folder, "__init__.py"))
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    module.register(ctx)
    return sorted(tools)


def replay(events, is_review=False):
    """Return what the hooks answered. Each runs on a new thread, as in hermes's current source."""
    in_review.set(is_review)
    answers = []
    for event in events:
        if "terminal" in event:
            cli = ctx._manager._cli_ref or SimpleNamespace(_pending_input=prompts, process_command=process_command)
            vars(cli).update(event["terminal"])
            ctx._manager._cli_ref = cli
        elif event["hook"] in hooks:
            with ThreadPoolExecutor() as thread:
                answers.append(thread.submit(copy_context().run, hooks[event["hook"]], **event["arguments"]).result())
    return [answer for answer in answers if answer]


def process_command(line):
    """Run ``/title``, which refuses the title ``taken``."""
    title = line.partition(" ")[2]
    ctx._manager._cli_ref._pending_title = title if title != "taken" else "generated"
    return True


def command(line):
    return ctx._manager._cli_ref.process_command(line)


def queued():
    return list(prompts.queue)


def tool(name, arguments, task_id):
    return tools[name](arguments, task_id=task_id)


def run(*words):
    done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    return done.stdout + done.stderr


if __name__ == "__main__":
    for line in sys.stdin:
        name, *values = json.loads(line)
        print(json.dumps(globals()[name](*values)), flush=True)
    os._exit(0)  # as hermes --oneshot does
