"""What a version offers to its clients, as sets of facts. A later version may only add to each set."""

import json
import re
import shlex
import subprocess

from compat.machine import Session
from support.http_client import HttpClient
from support.world import until

CONVERSATION = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"

REQUIRES = " requires "
"""Marks the fact that an argument is required. Such a fact may go, but an existing operation must not gain one."""

JSON_COMMANDS = [
    "whoami", "list", "unread", "log", "poll", "status working tests", "plugins", "doctor", "prune",
    "keys show", "config show", "config check", "config path",
]  # fmt: skip

ADDRESS_COMMANDS = [
    "whoami", "list", "log", "poll", "inbox --for reviewer", "recipients", "resolve api-vm", "message {id}",
    "thread {id}",
]  # fmt: skip

HELP = """\
import sys
from sotbus.cli.main import main
for command in sys.argv[1:]:
    assert main([*command.split(), "--help"]) == 0, command
    print(end="\\0", flush=True)
"""

PLUGIN_KEYS = """\
import dataclasses, importlib.metadata
for plugin in importlib.metadata.entry_points(group="sotbus"):
    print(f"plugin.{plugin.name}")
    if hook := getattr(plugin.load(), "sotbus_settings", None):
        print(*(f"plugin.{plugin.name}.{field.name}" for field in dataclasses.fields(hook())))
"""


def python(session, code, *words):
    """Run code with the machine's version of sotbus."""
    session.begin(shlex.join(["python-with-sotbus", code, *words]))
    return session.output()


def flags(session, commands):
    """The options and choices in each command's help."""
    found = set()
    for command, text in zip(commands, python(session, HELP, *commands).split("\0")[:-1], strict=True):
        usage = text.partition("\n\n")[0]
        choices = [word for group in re.findall(r"\{(\S+)\}", usage) for word in group.split(",")]
        options = re.findall(r"(?<![\w-])--?[a-z][\w-]*", " ".join([usage, *re.findall(r"(?m)^  -.*?(?:  |$)", text)]))
        found |= {f"{command} {word}" for word in options + choices}
    return found


def commands(session):
    def listed(*words):
        section = session(*words, "--help").partition("\noptions:")[0]
        return [" ".join([*words, name]) for name in re.findall(r"(?m)^ {2,4}([a-z]+)  ", section)]

    return listed() + listed("comm") + listed("keys") + listed("config")


def fields(value, path):
    """The path of every field in a JSON value, and its type unless it is null."""
    found = {path} if value is None else {path, f"{path}: {type(value).__name__.replace('float', 'int')}"}
    if isinstance(value, dict):
        return found.union(*(fields(item, f"{path}.{key}") for key, item in value.items()))
    if isinstance(value, list):
        return found.union(*(fields(item, f"{path}[]") for item in value))
    return found


def json_fields(machine):
    session = Session(machine, "terminal")
    session("join", "--expertise", "tests")
    session("keys", "new")
    session("keys", "trust", "bob.box", "0" * 39 + "1", "--address", "tcp://127.0.0.1:1")
    session("send", "--id", "once", "@terminal-vm", "by handle")
    return node_fields(session, "rows") | output_fields(session, [f"{one} --json" for one in JSON_COMMANDS])


def address_json_fields(machine):
    agent = Session(machine, "api", "claude", CONVERSATION)
    sender = Session(machine, "web")
    agent.hook("start", source="startup")
    agent.hook("subagent-start", agent_id="a1", agent_type="reviewer")
    sender("join")
    sender("send", "@api-vm", "by handle")
    sender("send", f"{CONVERSATION}/reviewer", "for the subagent")
    [sent] = sender.json("send", CONVERSATION, "by ID")
    commands = [*(f"{one} --json" for one in ADDRESS_COMMANDS), "send --json nobody hello"]
    node = node_fields(agent, "rows", "not_woken")  # before the agent reads its mail
    return node | fields(sent, "send") | output_fields(agent, commands, id=sent["id"])


def node_fields(session, *filled):
    """The fields of ``node --json``, once the node's background checks have put something in those named ``filled``."""
    [status] = until(lambda: [one for one in session.json("node") if all(one[name] for name in filled)])
    status["requests"].clear()  # its keys are data: the operations that the commands happened to use
    return fields([status], "node --json")


def output_fields(session, commands, **values):
    found = set()
    for command in commands:
        session.begin(f"sotbus {command.format(**values)}")
        _, out, errors = session.result()
        assert out, f"{command}: {errors}"
        found |= fields([json.loads(line) for line in out.splitlines()], command)
    return found


def schema_facts(schema, path):
    """The properties, types and enum values of a JSON schema."""
    types = schema.get("type", [])
    values = [*([types] if isinstance(types, str) else types), *schema.get("enum", [])]
    found = {path, *(f"{path}: {value}" for value in values)}
    for name, inner in schema.get("properties", {}).items():
        found |= schema_facts(inner, f"{path}.{name}")
    for inner in schema.get("anyOf", []) + schema.get("oneOf", []):
        found |= schema_facts(inner, path)
    return found | (schema_facts(schema["items"], f"{path}[]") if "items" in schema else set())


def input_facts(schema, path):
    return schema_facts(schema, path) | {f"{path}{REQUIRES}{name}" for name in schema.get("required", [])}


def http_routes(machine):
    document = HttpClient(str(machine.runtime / "sotbus" / "http.sock")).get("/v1/openapi.json").body
    found = set()
    for name, schema in document.get("components", {}).get("schemas", {}).items():
        found |= schema_facts(schema, name)
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            route = f"{method} {path}"
            found |= {route, *(f"{route} {one['in']} {one['name']}" for one in operation.get("parameters", []))}
            for kind, body in operation.get("requestBody", {}).get("content", {}).items():
                found |= input_facts(body["schema"], f"{route} {kind}")
            for status, response in operation["responses"].items():
                for kind, body in response.get("content", {}).items():
                    found |= schema_facts(body.get("schema", {}), f"{route} {status} {kind}")
    return found


def mcp_tools(machine):
    server = machine.start(["sotbus", "mcp"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def send(**message):
        print(json.dumps({"jsonrpc": "2.0", **message}), file=server.stdin, flush=True)
        return json.loads(server.stdout.readline())["result"] if "id" in message else None

    hello = {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}
    send(id=1, method="initialize", params=hello)
    send(method="notifications/initialized")
    found = {resource["uri"] for resource in send(id=2, method="resources/list")["resources"]}
    for tool in send(id=3, method="tools/list")["tools"]:
        found |= input_facts(tool["inputSchema"], tool["name"])
        found |= schema_facts(tool.get("outputSchema", {}), f"{tool['name']} result")
    return found


def config_keys(machine):
    session = Session(machine, "admin")
    shown = json.loads(session("config", "show", "--json"))
    return {setting["setting"] for setting in shown["settings"]} | set(python(session, PLUGIN_KEYS).split())
