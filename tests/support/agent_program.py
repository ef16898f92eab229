"""A stand-in for the plugin commands of Claude Code and Codex."""

import sys

PROGRAM = """\
#!{python} -S
import json, os, sys
words, home = sys.argv[1:], os.environ["HOME"]
with open(home + "/calls", "a") as calls:
    print(*words, file=calls)
plugin = home + "/plugin-{name}"
if words == ["--version"]:
    print("9.9.9 (stand-in)")
elif os.environ.get("NO_PLUGINS") or os.environ.get("FAILS") in words:
    sys.exit("no such command")
elif "list" in words:
    found = [{{"{id}": "sotbus@sotbus", "enabled": True, "version": "1"}}] if os.path.exists(plugin) else []
    print(json.dumps(found if "{id}" == "id" else {{"installed": found}}))
elif words[1] in ("install", "add"):
    open(plugin, "w").close()
elif words[1] in ("uninstall", "remove"):
    os.unlink(plugin)
"""


def install_program(folder, name):
    folder.mkdir(exist_ok=True)
    (folder / name).write_text(
        PROGRAM.format(python=sys.executable, name=name, id="id" if name == "claude" else "pluginId")
    )
    (folder / name).chmod(0o755)
