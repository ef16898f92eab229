"""The process that runs the matrix's commands on one box, as its user. It reads and writes one JSON object a line.

Each session is a child process that looks like a shell or an agent. It forks the real ``sotbus`` script for each
command, which saves Python's start-up. Everything ends when the input does.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile

from support import fork_server

PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}


def serve_box(programs):
    """Pass each request to its session. The first one for a session names its program and its variables."""
    sessions = {}
    for line in sys.stdin:
        request = json.loads(line)
        name = request["session"]
        if name not in sessions:
            program, project = os.path.join(programs, request["program"]), os.path.expanduser(f"~/{name}")
            if not os.path.exists(program):
                os.symlink(sys.executable, program)
            os.makedirs(project, exist_ok=True)
            options = {"cwd": project, "env": os.environ | request["environ"] | {"PWD": project}, **PIPES}
            sessions[name] = fork_server.Popen([program, __file__, name], start_new_session=True, **options)
        print(line, end="", file=sessions[name].stdin, flush=True)
        print(sessions[name].stdout.readline().strip(), flush=True)


def serve_session():
    """Start a command if the request has ``words``, and wait for one if it has ``timeout_s``."""
    script, running = shutil.which("sotbus"), {}
    for line in sys.stdin:
        request = json.loads(line)
        answer = {"pid": request.get("pid")}
        if "words" in request:
            words = request["words"]
            if words[0] != "-c":  # otherwise it is a Python program
                words = [script, *words]
            process = fork_server.Popen([sys.executable, *words], stderr=subprocess.STDOUT, **PIPES)
            process.stdin.write(request["input"])
            process.stdin.close()
            process.stdin = None
            answer["pid"], running[process.pid] = process.pid, process
        if "timeout_s" in request:
            process = running.pop(answer["pid"])
            try:
                answer["output"] = process.communicate(timeout=request["timeout_s"])[0]
            except subprocess.TimeoutExpired:
                process.kill()
                answer["output"] = f"{process.communicate()[0]}(killed after {request['timeout_s']} s)"
            answer["status"] = process.returncode
        print(json.dumps(answer), flush=True)
    for process in running.values():
        process.kill()


if __name__ == "__main__":
    if sys.argv[1:]:
        serve_session()
    else:
        with tempfile.TemporaryDirectory() as folder:
            serve_box(folder)
