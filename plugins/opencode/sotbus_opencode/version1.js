// opencode 1: one process for each terminal, and a plugin that returns its hooks.

async function server1({ client, directory }) {
  if (IS_OFF) return {};
  const lookUp = async (id) => (await client.session.get({ path: { id }, throwOnError: true })).data;
  const commands = new Commands();
  const sessions = new Sessions({
    cwd: directory,
    env: process.env,
    commands,
    lookUp,
    async prompt(id, text) {
      const { agent, model } = await lookUp(id); // without them, the turn would switch to the default agent
      const body = {
        agent,
        model: model && { providerID: model.providerID, modelID: model.id },
        variant: model?.variant === "default" ? undefined : model?.variant,
        parts: [{ type: "text", text }],
      };
      await client.session.promptAsync({ path: { id }, body, throwOnError: true });
    },
  });

  const channel = new BroadcastChannel(CHANNEL);
  const screen = new Screen();
  let shown, hide;
  let showing = Promise.resolve();
  const show = guarded(async (id) => {
    const info = id && (await lookUp(id).catch(() => {}));
    const root = info?.directory === directory ? (await sessions.open(id)).root : undefined;
    if (root === shown) return;
    const replaces = screen.show(root?.id, info?.time?.created);
    await hide?.();
    [shown, hide] = [root, root?.show(replaces)];
  });
  channel.onmessage = ({ data }) => data && (showing = showing.then(() => show(data.id)));
  channel.unref?.();
  channel.postMessage(null);

  const failed = new Set();

  async function onEvent({ type, properties }) {
    const id = properties.sessionID ?? properties.info?.id;
    const status = type === "session.status" && properties.status.type;
    const session = await (status === "busy" ? sessions.open(id) : sessions.find(id));
    if (!session) return;
    if (status === "busy") session.started();
    else if (status === "idle") session.stopped(failed.delete(id));
    else if (type === "session.error") failed.add(id);
    else if (type === "session.deleted") session.leave();
    else if (/^(permission|question)\.asked$/.test(type)) session.root.blocked();
    else if (/^(permission|question)\.(replied|rejected)$/.test(type)) session.root.unblocked();
  }

  return {
    config: guarded(async (config) => {
      if (config.mcp?.sotbus) return withoutSession(config.mcp.sotbus);
      let isLate = false;
      const add = guarded(async () => {
        const server = await commands.mcpServer();
        if (server && isLate) await client.mcp.add({ body: { name: "sotbus", config: server } });
        else if (server) config.mcp = { ...config.mcp, sotbus: server };
      });
      await briefly(add());
      isLate = true;
    }),
    event: guarded(({ event }) => onEvent(event)),
    "chat.message": guarded(({ sessionID }) => {
      failed.delete(sessionID);
      return sessions.prompted(sessionID);
    }),
    "experimental.chat.system.transform": guarded(async ({ sessionID }, { system }) => {
      const session = await sessions.find(sessionID);
      if (session?.greeting) system.push(session.greeting);
    }),
    "shell.env": guarded(({ sessionID }, { env }) => {
      env[SESSION_VARIABLE] = sessionID ?? "";
    }),
    "tool.execute.before": guarded(({ tool, sessionID }, { args }) => {
      if (tool.startsWith("sotbus_")) args._meta = { "ai.opencode/sessionID": sessionID };
    }),
    "tool.execute.after": guarded(async ({ sessionID }, result) => {
      const text = (await sessions.find(sessionID))?.afterTool();
      if (text && Array.isArray(result.content)) result.content.push({ type: "text", text });
      else if (text) result.output += `\n\n${text}`;
    }),
    dispose: guarded(() => {
      channel.close();
      return sessions.close();
    }),
  };
}
