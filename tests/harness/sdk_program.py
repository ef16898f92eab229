"""A user's program for the Antigravity SDK: ``sdk_program.py MODEL_URL``. It takes commands as lines of JSON.

It runs with the developer's Python, which has sotbus, and finds the SDK in ``SDK_PACKAGES``.
"""

import asyncio
import json
import os
import site
import sys
from contextlib import AsyncExitStack
from importlib import import_module

from sotbus_antigravity.sdk import open_agent

site.addsitedir(os.environ["SDK_PACKAGES"])
sdk, policy = import_module("google.antigravity"), import_module("google.antigravity.hooks.policy")

WITH_SHELL = {"policies": [policy.allow_all()]}
"""The default policies deny every shell command."""


def say(*words):
    print(json.dumps(words), flush=True)


class Program:
    def __init__(self, url):
        self.config = sdk.LocalOpenAIAgentConfig(
            model="made-up",
            base_url=f"{url}/v1",
            workspaces=[os.getcwd()],
            **({} if "SDK_DEFAULT_POLICIES" in os.environ else WITH_SHELL),
            save_dir=os.path.expanduser("~/conversations"),
        )
        self.agents, self.stacks = {}, {}

    async def open(self, name, plain=False, resume=None, **options):
        config = self.config.model_copy(update={"conversation_id": resume}) if resume else self.config
        self.stacks[name] = AsyncExitStack()
        opening = sdk.Agent(config) if plain else open_agent(config, **options)
        self.agents[name] = await self.stacks[name].enter_async_context(opening)

    async def chat(self, name, prompt):
        return await (await self.agents[name].chat(prompt)).text()

    async def cancel(self, name):
        await self.agents[name].conversation.cancel()

    async def close(self, name):
        await self.stacks.pop(name).aclose()

    async def handle(self, command, name, options):
        try:
            say(command, name, await getattr(self, command)(name, **options))
        except (Exception, asyncio.CancelledError) as error:
            say(command, name, f"raised {error!r}")

    async def serve(self):
        async with asyncio.TaskGroup() as tasks:
            while line := await asyncio.to_thread(sys.stdin.readline):
                tasks.create_task(self.handle(*json.loads(line)))


if __name__ == "__main__":
    asyncio.run(Program(sys.argv[1]).serve())
