// An opencode plugin that logs what sotbus's plugin is told, for the scenario `record` in scenarios/opencode.py.
import { appendFileSync } from "node:fs";

const EVENTS = /^session\.(created|status|idle|error|execution\..*)$/;
const log = (entry) => appendFileSync(`${process.env.HOME}/recorded.jsonl`, `${JSON.stringify(entry)}\n`);

async function server({ client }) {
  const hooks = {
    event: async ({ event }) => EVENTS.test(event.type) && log({ event }),
    "experimental.chat.system.transform": async ({ sessionID }) =>
      log({ hook: "experimental.chat.system.transform", values: [{ sessionID }, { system: [] }] }),
  };
  for (const hook of ["chat.message", "shell.env", "tool.execute.before", "tool.execute.after"]) {
    hooks[hook] = async (...values) => {
      const path = { id: values[0].sessionID };
      if (hook === "chat.message") log({ session: (await client.session.get({ path })).data });
      log({ hook, values });
    };
  }
  return hooks;
}

async function setup(ctx) {
  if (!ctx.session?.hook) return;
  await ctx.session.hook("prompt", async (value) => {
    log({ session: await ctx.session.get({ sessionID: value.sessionID }) });
    log({ hook: "session.prompt", values: [value] });
  });
  await ctx.session.hook("context", ({ sessionID }) => {
    log({ hook: "session.context", values: [{ sessionID, system: [] }] });
  });
  for (const name of ["execute.before", "execute.after"]) {
    await ctx.tool.hook(name, (value) => log({ hook: `tool.${name}`, values: [value] }));
  }
  (async () => {
    for await (const event of ctx.event.subscribe()) if (EVENTS.test(event.type)) log({ event });
  })();
}

export default { id: "recorder", server, setup };
