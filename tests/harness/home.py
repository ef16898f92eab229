"""A home folder in which Claude Code and Codex have completed onboarding and trust the projects.

Both use a dummy key and the stand-in model (`model.py`).
"""

from __future__ import annotations

import json
import os
import re
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

KEY = "sk-ant-made-up-key-for-loopback"

CLAUDE_EVENTS = (
    "SessionStart",
    "UserPromptSubmit",
    "PreToolUse",
    "PermissionRequest",
    "PostToolUse",
    "Notification",
    "SubagentStart",
    "SubagentStop",
    "PreCompact",
    "Stop",
    "SessionEnd",
)
CODEX_EVENTS = tuple(event for event in CLAUDE_EVENTS if event != "Notification")

# The provider leads to the stand-in. The model, and with it the tools, is the default one.
CODEX_CONFIG = """
model_provider = "loopback"

[model_providers.loopback]
name = "loopback"
base_url = "{url}/v1"
env_key = "LOOPBACK_KEY"
wire_api = "responses"

[projects."{project}"]
trust_level = "trusted"
"""


@dataclass(frozen=True)
class Home:
    """A person's home folder with one project in it."""

    path: Path
    model_url: str
    programs: Path
    """The folder ``node_modules`` with both agents."""

    @property
    def project(self) -> Path:
        return self.path / "project"

    @property
    def namesake(self) -> Path:
        """Another project whose folder has the same name."""
        return self.path / "client/project"

    @property
    def codex_daemon(self) -> Path:
        """The link to the package from which Codex starts its daemon."""
        return self.path / ".codex/packages/app-server-daemon/current"

    def environ(self, base: Mapping[str, str]) -> dict[str, str]:
        """The environment of a person's shell."""
        kept = {name: base[name] for name in ("PATH", "LANG") if name in base}
        return kept | {
            "HOME": str(self.path),
            "TERM": "xterm-256color",
            "ANTHROPIC_BASE_URL": self.model_url,
            "ANTHROPIC_API_KEY": KEY,
            # Without it, auto mode has the model judge each call, and refuses those that the stand-in cannot judge.
            # With it, it asks the user, so a scenario sees every call that setup's rules do not allow.
            "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
            "LOOPBACK_KEY": KEY,
        }

    def command(self, name: str) -> str:
        """An agent's program."""
        return str(self.programs / ".bin" / name)

    def version(self, name: str) -> str:
        """Which version of an agent this is."""
        words = (self.command(name), "--version")
        said = subprocess.run(words, env=self.environ(os.environ), capture_output=True, text=True, check=True)
        (version,) = re.findall(r"\d+\.\d+\.\d+", said.stdout)
        return str(version)

    def make(self) -> None:
        """Write the files that onboarding leaves. Permissions and sandboxes keep their defaults."""
        self.project.mkdir(parents=True)
        trusted = {"hasTrustDialogAccepted": True, "hasCompletedProjectOnboarding": True}
        state = {
            "hasCompletedOnboarding": True,
            "theme": "dark",
            "customApiKeyResponses": {"approved": [KEY[-20:]], "rejected": []},
            "projects": dict.fromkeys(map(str, (self.project, self.path / "other", self.namesake)), trusted),
        }
        (self.path / ".claude.json").write_text(json.dumps(state))
        (self.path / ".claude").mkdir()
        (self.path / ".codex").mkdir()
        (self.path / ".codex/config.toml").write_text(CODEX_CONFIG.format(url=self.model_url, project=self.project))

    def link_codex_daemon(self) -> None:
        """Spare Codex's first start from copying its whole package, 400 MB, for its daemon."""
        (manifest,) = self.programs.glob("@openai/codex-*/vendor/*/codex-package.json")
        self.codex_daemon.parent.mkdir(parents=True)
        self.codex_daemon.symlink_to(manifest.parent)

    def choose_codex_model(self, name: str) -> None:
        """Replace Codex's default model."""
        path = self.path / ".codex/config.toml"
        path.write_text(f'model = "{name}"{path.read_text()}')

    def subscribe(self) -> dict[str, str]:
        """Log Claude Code in with a made-up subscription. Return the variables with which it then ignores the key."""
        scopes = ["user:inference", "user:profile"]
        login = {"accessToken": KEY, "expiresAt": 1 << 42, "scopes": scopes, "subscriptionType": "max"}
        (self.path / ".claude/.credentials.json").write_text(json.dumps({"claudeAiOauth": login}))
        return {"ANTHROPIC_API_KEY": ""}

    def retry_once(self) -> dict[str, str]:
        """Make both agents give up on a failing request within seconds. Return the variables that Claude Code needs."""
        path, wire = self.path / ".codex/config.toml", 'wire_api = "responses"\n'
        path.write_text(path.read_text().replace(wire, f"{wire}request_max_retries = 1\nstream_max_retries = 1\n"))
        return {"CLAUDE_CODE_MAX_RETRIES": "1"}

    def set_claude(self, **tables: Mapping[str, object]) -> None:
        """Add to tables of Claude Code's user settings."""
        path = self.path / ".claude/settings.json"
        settings = json.loads(path.read_text())
        path.write_text(
            json.dumps(settings | {name: {**settings.get(name, {}), **more} for name, more in tables.items()})
        )

    def hook(self, command: str) -> None:
        """Have both agents run a command on all their events."""
        hooks = [{"hooks": [{"type": "command", "command": command}]}]
        for file, events in ((".claude/settings.json", CLAUDE_EVENTS), (".codex/hooks.json", CODEX_EVENTS)):
            (self.path / file).write_text(json.dumps({"hooks": dict.fromkeys(events, hooks)}))
