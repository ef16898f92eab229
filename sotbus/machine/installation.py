"""This installation of sotbus: how to run it, and how to install it again with an extra or a plugin."""

from __future__ import annotations

import os
import re
import shlex
import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping

LAUNCHERS = ".local/share/sotbus/bin"
"""The folder in the home with the scripts of :mod:`sotbus.admin.setup.libraries`. ssh commands look there too."""

LIBRARY_PATH, ADDED_LIBRARIES = "LD_LIBRARY_PATH", "SOTBUS_LIBRARY_PATH"
"""The variable that a launcher extends, and the one in which it says what it has put first."""

UV_RECEIPT = "uv-receipt.toml"
"""The file in which ``uv tool install`` records what it was asked to install."""

_planned: bool | None = None


def command() -> list[str]:
    """Return the command line that runs this installation, regardless of the environment and the working directory."""
    return [launcher_path("sotbus")] if _has_launchers() else launched()["sotbus"]


def python() -> str:
    """Return the program that runs this installation's Python, regardless of the environment."""
    return launcher_path("sotbus-python") if _has_launchers() else sys.executable


def launched() -> dict[str, list[str]]:
    """Return the command that each launcher runs, by the launcher's name."""
    script = os.path.join(os.path.dirname(sys.executable), "sotbus")
    direct = [script] if os.access(script, os.X_OK) else [sys.executable, "-P", "-m", "sotbus"]
    return {"sotbus-python": [sys.executable], "sotbus": direct}


def launcher_path(name: str) -> str:
    return os.path.join(os.path.expanduser("~"), LAUNCHERS, name)


def launcher_mark() -> str:
    """Return the comment line that shows that a launcher is for this installation."""
    return f"# Written by sotbus setup for {sys.prefix!a}"


def use_launchers(is_used: bool) -> None:
    """Make this process use the launchers, or not, whether or not they exist. Setup plans before it writes them."""
    global _planned
    _planned = is_used


def _has_launchers() -> bool:
    if _planned is not None:
        return _planned
    try:
        with open(launcher_path("sotbus"), "rb") as file:
            return f"\n{launcher_mark()}\n".encode() in file.read(8192)
    except OSError:
        return False


def without_launcher(environ: Mapping[str, str]) -> dict[str, str]:
    """Return an environment as it was before a launcher changed it, for a program that the user asked to run."""
    restored = dict(environ)
    if added := restored.pop(ADDED_LIBRARIES, ""):
        rest = f"{restored.pop(LIBRARY_PATH, '')}:".removeprefix(f"{added}:").removesuffix(":")
        restored |= {LIBRARY_PATH: rest} if rest else {}
    return restored


def install_hint(extra: str) -> str:
    """Return a shell command that installs an optional dependency group (an extra) of sotbus, and keeps the plugins.

    The command names the path or URL that sotbus was installed from, because sotbus is not on PyPI.
    """
    source, editable = _source("sotbus")
    source = source if "://" in source or os.path.exists(source) else ""
    kept = []
    if _is_uv_tool():
        words, extra = ["uv", "tool", "install", "--reinstall"], "all"  # uv and pipx drop every extra not named
        kept = _uv_additions()
    elif _is_pipx():
        words, extra = ["pipx", "install", "--force"], "all"  # it keeps injected packages
    else:
        words = _pip_install()
    wanted = f"sotbus[{extra}] @ {source}" if "://" in source else f"{source or '.'}[{extra}]"
    line = shlex.join([*words, *(["-e"] if editable else []), wanted, *kept])
    return line if source else f"in a checkout of sotbus: {line}"


def plugin_hint() -> str:
    """Return a shell command that adds a plugin to this installation, with a placeholder for its package.

    The placeholder is a syntax error in a shell, because a plain word could install a stranger's package of that name.
    """
    if _is_uv_tool():
        return f"{install_hint('all')} --with <PACKAGE>"
    words = ["pipx", "inject", os.path.basename(sys.prefix)] if _is_pipx() else _pip_install()
    return f"{shlex.join(words)} <PACKAGE>"


def installed_plugins() -> set[str]:
    """Return the names of the installed plugins. This reads the metadata of every package, which is slow."""
    from importlib.metadata import entry_points

    return {point.name for point in entry_points(group="sotbus")}


def _is_uv_tool() -> bool:
    return os.path.exists(f"{sys.prefix}/{UV_RECEIPT}")


def _is_pipx() -> bool:
    return os.path.exists(f"{sys.prefix}/pipx_metadata.json")


def _pip_install() -> list[str]:
    if _metadata("INSTALLER").strip() == "uv":
        return ["uv", "pip", "install", "--python", sys.executable]
    return [sys.executable, "-m", "pip", "install"]


def _uv_additions() -> list[str]:
    """Return the options of ``uv tool install`` that keep what the user has added, since uv removes all else.

    These are the packages in uv's receipt, and any plugin that was installed into the environment directly.
    """
    import tomllib
    from importlib.metadata import entry_points

    try:
        with open(f"{sys.prefix}/{UV_RECEIPT}", "rb") as file:
            asked = {entry["name"]: entry for entry in tomllib.load(file)["tool"]["requirements"]}
    except (OSError, ValueError, KeyError, TypeError):
        asked = {}
    plugins = {re.sub(r"[-_.]+", "-", point.dist.name).lower() for point in entry_points(group="sotbus") if point.dist}
    words = []
    for name in sorted({*asked, *plugins} - {"sotbus"}):
        entry, (source, editable) = asked.get(name, {}), _source(name)
        extras = f"[{','.join(entry['extras'])}]" if entry.get("extras") else ""
        if "://" in source:
            wanted = f"{name}{extras} @ {source}"
        else:
            wanted = source + extras if source else name + extras + entry.get("specifier", "")
        words += ["--with-editable" if editable else "--with", wanted]
    return words


def missing_packages(extra: str) -> list[str]:
    """Return the packages of a sotbus extra that are not installed. An unknown extra has none."""
    from importlib.metadata import distributions

    wanted = re.compile(rf"^Requires-Dist: ([\w.-]+)[^;\n]*; extra == ['\"]{re.escape(extra)}['\"]$", re.MULTILINE)
    return [name for name in wanted.findall(_metadata("METADATA")) if not list(distributions(name=name))]


def _source(package: str) -> tuple[str, bool]:
    """Return the path or URL that a package was installed from (PEP 610), and whether the installation is editable.

    The source is ``""`` if the package came from an index, or if the source is unknown.
    """
    import json
    from urllib.parse import unquote, urlsplit

    try:
        origin = json.loads(_metadata("direct_url.json", package))
        url = origin["url"]
        inside = f"#subdirectory={origin['subdirectory']}" if origin.get("subdirectory") else ""
        if vcs := origin.get("vcs_info"):
            return f"{vcs['vcs']}+{url}@{vcs['commit_id']}{inside}", False
        if not url.startswith("file:"):
            return url + inside, False
    except (ValueError, KeyError):
        return "", False
    return unquote(urlsplit(url).path), bool(origin.get("dir_info", {}).get("editable"))


def _metadata(name: str, package: str = "sotbus") -> str:
    from importlib.metadata import PackageNotFoundError, distribution

    try:
        return distribution(package).read_text(name) or ""
    except PackageNotFoundError:
        return ""
