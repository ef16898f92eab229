"""This installation of sotbus: how to run it, and how to install it again with an extra."""

from __future__ import annotations

import os
import shlex
import sys


def command() -> list[str]:
    """Return the command line that runs this installation, regardless of ``PATH`` and the working directory."""
    script = os.path.join(os.path.dirname(sys.executable), "sotbus")
    return [script] if os.access(script, os.X_OK) else [sys.executable, "-P", "-m", "sotbus"]


def install_hint(extra: str) -> str:
    """Return a shell command that installs an optional dependency group (an extra) of sotbus.

    The command names the path or URL that sotbus was installed from, because sotbus is not on PyPI.
    """
    source, editable = _source()
    if os.path.exists(f"{sys.prefix}/uv-receipt.toml"):
        words, extra = ["uv", "tool", "install", "--reinstall"], "all"  # uv and pipx drop every extra not named
    elif os.path.exists(f"{sys.prefix}/pipx_metadata.json"):
        words, extra = ["pipx", "install", "--force"], "all"
    elif _metadata("INSTALLER").strip() == "uv":
        words = ["uv", "pip", "install", "--python", sys.executable]
    else:
        words = [sys.executable, "-m", "pip", "install"]
    wanted = f"sotbus[{extra}] @ {source}" if "://" in source else f"{source or '.'}[{extra}]"
    line = shlex.join([*words, *(["-e"] if editable else []), wanted])
    return line if source else f"in a checkout of sotbus: {line}"


def missing_packages(extra: str) -> list[str]:
    """Return the packages of a sotbus extra that are not installed. An unknown extra has none."""
    import re
    from importlib.metadata import distributions

    wanted = re.compile(rf"^Requires-Dist: ([\w.-]+)[^;\n]*; extra == ['\"]{re.escape(extra)}['\"]$", re.MULTILINE)
    return [name for name in wanted.findall(_metadata("METADATA")) if not list(distributions(name=name))]


def _source() -> tuple[str, bool]:
    """Return the path or URL that sotbus was installed from (PEP 610), and whether the installation is editable.

    The source is ``""`` if it is unknown or no longer exists.
    """
    import json
    from urllib.parse import unquote, urlsplit

    try:
        origin = json.loads(_metadata("direct_url.json"))
        url = origin["url"]
        if vcs := origin.get("vcs_info"):
            return f"{vcs['vcs']}+{url}@{vcs['commit_id']}", False
        if not url.startswith("file:"):
            return url, False
    except (ValueError, KeyError):
        return "", False
    path = unquote(urlsplit(url).path)
    return path if os.path.exists(path) else "", bool(origin.get("dir_info", {}).get("editable"))


def _metadata(name: str) -> str:
    from importlib.metadata import PackageNotFoundError, distribution

    try:
        return distribution("sotbus").read_text(name) or ""
    except PackageNotFoundError:
        return ""
