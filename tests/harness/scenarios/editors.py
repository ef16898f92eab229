"""Agents that exist only in an editor's extension. The programs are real, but pipes stand in for the editor."""

import json
import re
import shutil
import subprocess

from harness.agents import Claude, Codex
from harness.scenario import scenario


def connect(box, source, extension, program):
    """Leave only an extension's copy of an agent, follow the advice of setup, and update the extension.

    Return the program's new path.
    """
    box.run("sotbus", "setup", "--remove", "--yes")
    box.hide_default_agents()
    old = box.home.path / f".vscode-server/extensions/{extension}-2.9.0-linux-x64"
    (folder,) = box.home.programs.glob(source)
    shutil.copytree(folder, (old / program).parent)
    advice = re.search("run once: (.*)", box.run("sotbus", "setup", "--yes").stdout)[1]
    box.run("sh", "-c", f"{advice} --yes")
    return old.rename(old.with_name(f"{extension}-2.10.0-linux-x64")) / program


def start(box, *command, **variables):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    return subprocess.Popen(command, env=box.environ | variables, cwd=box.home.project, **pipes)


def write(process, **message):
    print(json.dumps(message), file=process.stdin, flush=True)


def call(process, method, **params):
    write(process, id=method, method=method, params=params)
    return next(line for line in map(json.loads, process.stdout) if line.get("id") == method)["result"]


def start_app_server(box, program, review):
    """Review the hooks with the command `review`, and say hello to Codex as an editor does. Return the process."""
    terminal = Codex(box, box.terminal("sh", "-c", review))
    terminal.expect_prompt()
    terminal.quit()
    process = start(box, program, "app-server")
    call(process, "initialize", clientInfo={"name": "codex_vscode", "version": "1"})
    write(process, method="initialized")
    thread = call(process, "thread/start")["thread"]["id"]
    call(process, "turn/start", threadId=thread, input=[{"type": "text", "text": "hello"}])
    return process


def check_session(box, agent):
    agent.adopt("hello")
    agent.end_turn()
    agent.expect_joined()
    agent.check_reply(with_tools=isinstance(agent, Codex))
    box.sotbus("doctor")


@scenario()
def editor_claude(box):
    program = connect(box, "@anthropic-ai/claude-code-*", "anthropic.claude-code", "resources/native-binary/claude")
    options = ("--output-format", "stream-json", "--verbose", "--input-format", "stream-json")
    process = start(box, program, *options, CLAUDE_CODE_ENTRYPOINT="claude-vscode")
    write(process, type="user", message={"role": "user", "content": "hello"})
    check_session(box, Claude(box))


@scenario()
def editor_codex(box):
    program = connect(box, "@openai/codex-*/vendor/*/bin", "openai.chatgpt", "bin/linux-x86_64/codex")
    review = re.match("start (.*), and review", box.diagnosis("hooks")["remedy"])[1]
    start_app_server(box, program, review)
    check_session(box, Codex(box))
