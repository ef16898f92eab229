"""A stand-in for the plugin commands of Claude Code and Codex.

Like the real programs, it writes the settings file anew, and as Codex it cannot list plugins from a missing folder.
"""

from support.scripts import python_script

PROGRAM = """\
import json, os, sys
words, home, is_claude = sys.argv[1:], os.environ["HOME"], NAME == "claude"
with open(home + "/calls", "a") as calls:
    print(*words, file=calls)
profile = os.environ.get("CLAUDE_CONFIG_DIR" if is_claude else "CODEX_HOME") or f"{home}/.{NAME}"
plugins = is_claude and os.environ.get("CLAUDE_CODE_PLUGIN_CACHE_DIR") or profile + "/plugins"
plugin, path = plugins + "/installed", profile + ("/settings.json" if is_claude else "/config.toml")


def load():
    if not is_claude:
        import tomllib
    text = open(path, encoding="utf-8-sig").read() if os.path.exists(path) else ""
    return json.loads(text.strip() or "{}") if is_claude else tomllib.loads(text)


def save(for_claude, for_codex):
    text = json.dumps(load() | for_claude, indent=2, sort_keys=True) if is_claude else for_codex
    with open(path, "w" if is_claude else "a") as file:
        print(text, file=file)


if words == ["--version"]:
    print("9.9.9 (stand-in)")
elif os.environ.get("NO_PLUGINS") or os.environ.get("FAILS") in words:
    sys.exit("no such command")
elif "--help" in words:
    pass
elif "list" in words:
    settings = load()
    if not all(os.path.isdir(market["source"]) for market in settings.get("marketplaces", {}).values()):
        sys.exit("failed to load configured marketplace snapshot(s)")
    entry = settings.get("enabledPlugins" if is_claude else "plugins", {}).get("sotbus@sotbus", {})
    enabled = entry is True if is_claude else entry.get("enabled", False)
    found = [{"id" if is_claude else "pluginId": "sotbus@sotbus", "enabled": enabled, "version": "1"}]
    found = found if os.path.exists(plugin) else []
    print(json.dumps(found if is_claude else {"installed": found}))
elif words[1:3] == ["marketplace", "add"]:
    market = {"sotbus": {"source": {"source": "directory", "path": words[3]}}}
    save({"extraKnownMarketplaces": market}, f"[marketplaces.sotbus]\\nsource = {json.dumps(words[3])}")
elif words[1] in ("install", "add"):
    os.makedirs(plugins, exist_ok=True)
    open(plugin, "w").close()
    save({"enabledPlugins": {"sotbus@sotbus": True}}, '[plugins."sotbus@sotbus"]\\nenabled = true')
elif words[1] in ("uninstall", "remove"):
    os.unlink(plugin)
"""


def install_program(folder, name):
    folder.mkdir(exist_ok=True)
    (folder / name).write_text(python_script(f"NAME = {name!r}\n{PROGRAM}", "-S"))
    (folder / name).chmod(0o755)
