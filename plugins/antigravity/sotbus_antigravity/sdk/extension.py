"""Everything that uses the SDK, as of 0.1.22: the hooks, the trigger and the agent class.

Two hooks are avoided. One that decides about tool calls would count as the agent's safety policy, and one for the end
of a session makes the SDK raise on exit once the engine has closed the connection after an error.

No hook runs when one of the program's own triggers starts a turn, so that counts as idle until its first tool call.
"""

from __future__ import annotations

import shutil
import uuid
from collections.abc import Mapping, Sequence
from contextlib import suppress
from importlib import import_module, resources
from typing import Any

from sotbus_antigravity.harness import VARIABLE
from sotbus_antigravity.sdk.session import SdkSession

PACKAGE = "google.antigravity"

ENGINE_VARIABLE = "ANTIGRAVITY_HARNESS_PATH"

sdk, types, hooks = (import_module(PACKAGE + name) for name in ("", ".types", ".hooks.hooks"))


def engine_path(environ: Mapping[str, str]) -> str:
    """The engine that the SDK would start. *Errors*: OSError."""
    found = shutil.which(environ.get(ENGINE_VARIABLE) or str(resources.files(PACKAGE) / "bin/localharness"))
    if not found:
        raise FileNotFoundError("the SDK's engine was not found")
    return found


def with_id(config: Any) -> Any:
    """A config that names its conversation. Otherwise the ID is unknown until the first turn."""
    if config.conversation_id:
        return config
    mode = types.SessionContinuationMode.CREATE_ONLY
    return config.model_copy(update={"conversation_id": uuid.uuid4().hex, "session_continuation_mode": mode})


def extend(config: Any, session: SdkSession, launcher: str, mcp_command: Sequence[str] | None) -> Any:
    """A copy of the config that starts its engine with ``launcher`` and reports to ``session``."""

    async def begin_turn(_: object) -> Any:
        session.begin_turn(by_person=True)
        return types.HookResult(allow=True)

    async def after_tool(result: Any) -> None:
        await session.note_conversation((result.step_id or "").partition(":")[0])

    async def stop(arguments: Any) -> Any:
        aborted = bool(arguments.error_message) or arguments.stop_reason != types.StopReason.UNSPECIFIED
        if reason := await session.end_turn(aborted=aborted, last_words=arguments.response_text):
            return types.StopHookResult(decision=types.StopDecision.CONTINUE, reason=reason)
        return types.StopHookResult(decision=types.StopDecision.ALLOW_STOP)

    async def wake_for_mail(context: Any) -> None:
        with suppress(Exception):  # the engine closes the connection for good after a failed or cancelled turn
            while True:
                await context.send(await session.next_wake())
        await session.end()

    servers = list(config.mcp_servers)
    if mcp_command:
        command, *arguments = mcp_command
        options = {"env": {VARIABLE: ""}, "force_all_tools_eager": True}
        servers.append(types.McpStdioServer(name="sotbus", command=command, args=arguments, **options))
    update = {
        # Last, because they must not run if a hook of the user's denies a turn or prolongs it.
        "hooks": [*config.hooks, hooks.pre_turn(begin_turn), hooks.post_tool_call(after_tool), hooks.stop(stop)],
        "triggers": [*config.triggers, wake_for_mail],
        "mcp_servers": servers,
        "env": {**(config.env or {}), ENGINE_VARIABLE: launcher},
    }
    return config.model_copy(update=update)


def new_agent(config: Any, session: SdkSession | None) -> Any:
    """Return an ``Agent`` that adds the greeting to its next prompt and reports a cancel, which no hook can do."""
    if session is None:
        return sdk.Agent(config)
    take_text, note_cancel = session.take_text, session.note_cancel

    class Agent(sdk.Agent):  # type: ignore[misc, name-defined]
        async def __aenter__(self) -> Any:
            agent = await super().__aenter__()
            cancel = self.conversation.cancel

            async def report_cancel() -> None:
                note_cancel(lambda: self.conversation.is_idle)
                await cancel()

            self.conversation.cancel = report_cancel
            return agent

        async def chat(self, prompt: Any) -> Any:
            parts = list(prompt) if isinstance(prompt, list | tuple) else [prompt]
            is_valid = any(part.strip() if isinstance(part, str) else part for part in parts)
            text = take_text() if is_valid else ""
            return await super().chat([*parts, f"\n\n{text}"] if text else prompt)

    return Agent(config)
