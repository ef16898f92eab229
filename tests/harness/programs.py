"""Install the agents that the scenarios need, each into its own subfolder. What is there already is kept."""

import shutil
import subprocess
import sys

NPM = {
    ".": ("@anthropic-ai/claude-code", "@openai/codex", "@modelcontextprotocol/inspector@0.15"),
    "pi": ("@earendil-works/pi-coding-agent@latest",),  # without the tag, npm picks a release that suits its Node.js
    "opencode1": ("opencode-ai",),
    "opencode2": ("@opencode/cli",),
}
PIP = {"hermes": "hermes-agent[mcp]", "antigravity": "google-antigravity"}

PI_NODE = (22, 19)


def install(programs, names):
    for name in sorted({".", *names}):
        folder = programs / name
        if name in NPM and not (folder / "node_modules").exists():
            subprocess.run(["npm", "install", "--no-fund", "--no-audit", "--prefix", folder, *NPM[name]], check=True)
        elif name in PIP and not folder.exists():
            subprocess.run([sys.executable, "-m", "venv", folder], check=True)
            subprocess.run([folder / "bin/pip", "install", "--quiet", PIP[name]], check=True)
    if "pi" in names and not (programs / "node").exists():
        install_node(programs / "node")


def install_node(folder):
    version = subprocess.run(["node", "--version"], capture_output=True, text=True, check=True).stdout
    if tuple(map(int, version.strip("v\n").split(".")[:2])) >= PI_NODE:
        return
    if not shutil.which("micromamba"):
        sys.exit(f"Pi needs Node.js {PI_NODE[0]}.{PI_NODE[1]} or later: install that, or micromamba to fetch it")
    subprocess.run(["micromamba", "create", "-y", "-q", "-p", folder, "-c", "conda-forge", "nodejs=24"], check=True)


def bin_folders(programs, name):
    """The folders that an agent needs on the PATH."""
    if name in PIP:
        return [programs / name / "bin"]
    return [programs / name / "node_modules/.bin", *([programs / "node/bin"] if name == "pi" else [])]
