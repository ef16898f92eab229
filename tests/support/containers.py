"""The recipes of docs/containers.md as bubblewrap command lines."""

import json
import os
import re
import subprocess
import sys

from support.paths import ROOT
from support.tools import require_tool, skip_or_fail

PAGE = ROOT / "docs/containers.md"


class Recipe:
    """``mounts`` lists the source, the target and whether it is read-only."""

    def __init__(self, mounts, environ):
        self.mounts, self.environ = mounts, environ

    def without(self, part):
        return Recipe([mount for mount in self.mounts if part not in f"{mount[0]} {mount[1]}"], self.environ)

    def command(self, *visible):
        """The words that run a command with its own PID namespace and root. ``visible`` stands for the image."""
        words = [require_tool("bwrap", "bubblewrap"), "--unshare-user", "--unshare-pid", "--die-with-parent"]
        if subprocess.run([*words, "--dev-bind", "/", "/", "--proc", "/proc", "true"], check=False).returncode:
            skip_or_fail("needs user namespaces")
        words += ["--proc", "/proc", "--dev", "/dev", "--tmpfs", "/tmp"]
        image = ("/usr", "/bin", "/lib", "/lib64", "/etc/passwd", "/etc/ld.so.cache", sys.base_prefix, sys.prefix, ROOT)
        for path in (*image, *visible):
            words += ["--ro-bind-try", str(path), str(path)]
        for source, target, is_read_only in self.mounts:
            words += ["--ro-bind" if is_read_only else "--bind", source, target]
        for name, value in self.environ.items():
            words += ["--setenv", name, value]
        return [*words, "--unsetenv", "XDG_RUNTIME_DIR"]


def _block(language, host):
    return re.search(rf"```{language}\n(.*?)```", PAGE.read_text(), re.DOTALL)[1].replace("/HOST.", f"/{host}.")


def dev_container(environ, host):
    text = re.sub(r"\$\{localEnv:(\w+)\}", lambda match: environ[match[1]], _block("json", host))
    given = json.loads(text)
    subprocess.run(["/bin/sh", "-c", given["initializeCommand"]], env=environ | {"PATH": os.defpath}, check=True)
    options = [dict(part.partition("=")[::2] for part in mount.split(",")) for mount in given["mounts"]]
    home = f"{environ['HOME']}/container-home"
    os.makedirs(home, exist_ok=True)
    mounts = [(one["source"], one["target"], "readonly" in one) for one in options]
    return Recipe([(home, "/home/vscode", False), *mounts], given["containerEnv"] | {"HOME": "/home/vscode"})


def apptainer(environ, host):
    script = 'apptainer() { printf "%s\\n" "$@"; }\n' + _block("sh", host)
    bash = require_tool("bash", "bash")
    words = subprocess.check_output([bash, "-c", script], env=environ | {"PATH": os.defpath}, text=True).splitlines()
    assert words[:2] == ["exec", "--containall"]
    mounts, variables = [], {}
    for option, value in zip(words[2::2], words[3::2], strict=False):
        for item in value.split(",") if option.startswith("--") else ():
            if option == "--env":
                variables.update([item.split("=")])
            else:
                source, target, mode = (*item.split(":"), "", "")[:3]
                mounts.append((source, target or source, mode == "ro"))
    return Recipe(mounts, variables)
