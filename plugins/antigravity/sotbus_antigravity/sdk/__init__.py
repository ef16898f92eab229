"""Puts an agent of the Antigravity SDK (PyPI ``google-antigravity``) on the bus::

    async with sotbus_antigravity.sdk.open_agent(config, tools=True) as agent:
        print(await (await agent.chat("Ask the reviewer about the last commit.")).text())

sotbus does not depend on the SDK; it is imported when :func:`open_agent` is entered.
"""

from __future__ import annotations

import logging
import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

from sotbus_antigravity import harness
from sotbus_antigravity.sdk.runner import Runner
from sotbus_antigravity.sdk.session import SdkSession

__all__ = ["open_agent"]


@asynccontextmanager
async def open_agent(config: Any, *, tools: bool = False, interactive: bool = True) -> AsyncIterator[Any]:
    """Start an agent as ``Agent(config)`` does, as a session of its own that joins at once and is parked on exit.

    The greeting is added to its first prompt. Its turn goes on while it has new mail, and mail starts a turn when it is
    idle. If sotbus fails, the agent runs without it. ``config`` is not changed, and its policies decide whether the
    agent may call the tools or run ``sotbus``.

    :param config: a local agent's config. To resume a session, set ``conversation_id`` and ``save_dir`` as usual.
    :param tools: add sotbus's MCP tools, which need the extra ``mcp``. The SDK fails a turn if a server does not start.
    :param interactive: False for a run that mail must neither wake nor prolong.

    *Errors*: those of the SDK; ValueError for ``tools`` without the extra.
    """
    from sotbus_antigravity.sdk import extension

    installer = harness.make().installer(os.environ)
    if tools and not installer.mcp_command:
        raise ValueError("tools=True requires the sotbus extra 'mcp'")
    environ = {**os.environ, **(config.env or {})}
    async with AsyncExitStack() as stack:
        session = None
        if environ.get("SOT_COMM_HOOKS") != "off":
            try:
                runner = await stack.enter_async_context(Runner(extension.engine_path(environ), installer.command))
            except OSError as error:
                logging.getLogger(__name__).warning("running the agent without sotbus: %s", error)
            else:
                config = extension.with_id(config)
                session = SdkSession(runner, config.conversation_id, config.workspaces, interactive=interactive)
                config = extension.extend(config, session, runner.launcher, installer.mcp_command if tools else None)
        agent = await stack.enter_async_context(extension.new_agent(config, session))
        if session is not None:
            await stack.enter_async_context(session)
        yield agent
