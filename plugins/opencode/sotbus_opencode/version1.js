// opencode 1: one process for each terminal, and a plugin that returns its hooks.

/** Recognise the answer that ends a turn. The event of one with tool calls could come after the next request. */
function isFinalAnswer({ role, finish, error, summary }) {
  return role === "assistant" && finish === "stop" && !error && !summary;
}

/** Translate the error of `session.error` for `endTurn`. Esc is reported as an error too. */
function turnError1({ name, data = {} } = {}) {
  if (name === "MessageAbortedError") return undefined;
  if (name === "ProviderAuthError") return { kind: "login" };
  const text = `${data.message} ${data.responseBody ?? ""}`;
  return { status: data.statusCode, text, retryAfterS: data.responseHeaders?.["retry-after"] };
}

/** The title of a session that has none yet. opencode generates a title only to replace this one. */
const PLACEHOLDER = /^New session - \d{4}-.*Z$/;

/** Report a title that cannot be a generated one. */
function noteTitle1(session, { title }) {
  const before = session.title;
  session.title = title;
  if (before && title !== before && ![before, title].some((text) => PLACEHOLDER.test(text))) session.renamed(title);
}

async function server1({ client, directory }) {
  if (IS_OFF) return {};
  const lookUp = async (id) => (await client.session.get({ path: { id }, throwOnError: true })).data;
  const commands = new Commands();
  const sessions = new OpencodeSessions({
    cwd: directory,
    env: process.env,
    commands,
    lookUp,
    hasSynthetic: true,
    async wake(id, text, summary) {
      const { agent, model } = await lookUp(id); // without them, the turn would switch to the default agent
      const body = {
        agent,
        model: model && { providerID: model.providerID, modelID: model.id },
        variant: model?.variant === "default" ? undefined : model?.variant,
        parts: [
          { type: "text", text, synthetic: true }, // only for the model
          { type: "text", text: summary, ignored: true }, // only for the person
        ],
      };
      await client.session.promptAsync({ path: { id }, body, throwOnError: true });
    },
  });

  const channel = new BroadcastChannel(CHANNEL);
  const screen = new OpencodeScreen();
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

  /** The error of each session whose current turn has had one. */
  const failed = new Map();

  async function onEvent({ type, properties }) {
    const id = properties.sessionID ?? properties.info?.id;
    const status = type === "session.status" && properties.status.type;
    const session = await (status === "busy" ? sessions.open(id) : sessions.find(id));
    if (!session) return;
    if (status === "busy") session.started();
    else if (status === "idle") {
      session.stopped(failed.has(id), failed.get(id));
      failed.delete(id);
    } else if (type === "message.updated" && isFinalAnswer(properties.info)) {
      if (failed.get(id)) failed.delete(id); // it has recovered, as by compacting a full context
      session.answered();
    } else if (type === "session.error") failed.set(id, turnError1(properties.error));
    else if (type === "session.updated") noteTitle1(session, properties.info);
    else if (type === "session.deleted") session.leave();
    else if (/^(permission|question)\.asked$/.test(type)) session.root.blocked();
    else if (/^(permission|question)\.(replied|rejected)$/.test(type)) session.root.unblocked();
  }

  /** Resolves to the notice of new mail after a tool call, if there is one, and shows the person its summary. */
  async function afterTool(sessionID) {
    const { text, summary } = (await (await sessions.find(sessionID))?.afterTool()) ?? {};
    const toast = guarded(() => client.tui.showToast({ body: { message: summary, variant: "info" } }));
    if (summary && sessionID === shown?.id) await toast();
    return text;
  }

  /** The notice that follows each failed tool call, by the ID of its part. opencode stores no change to a request. */
  const notices = new Map();

  /** No hook runs after a tool call that fails or is denied, so add the notice to its error in each later request. */
  async function addNotices(messages) {
    const hasFailed = ({ type, state }) => type === "tool" && state.status === "error";
    const latest = messages.at(-1).parts.findLast(hasFailed);
    const text = latest && !notices.has(latest.id) && (await afterTool(messages[0].info.sessionID));
    if (text) notices.set(latest.id, text);
    if (!notices.size) return;
    for (const { id, state } of messages.flatMap(({ parts }) => parts)) {
      if (notices.has(id) && !state.error.endsWith(notices.get(id))) state.error += `\n\n${notices.get(id)}`;
    }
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
    "chat.message": guarded(({ sessionID }, { parts }) => {
      failed.delete(sessionID);
      const byPerson = parts.some((part) => !part.synthetic && !part.ignored);
      return sessions.prompted(sessionID, byPerson);
    }),
    "experimental.chat.messages.transform": guarded(async (_, { messages }) => {
      await guarded(addNotices)(messages);
      (await sessions.find(messages[0].info.sessionID))?.beginRequest(messages);
    }),
    "experimental.chat.system.transform": guarded(async ({ sessionID }, { system }) => {
      const session = await sessions.find(sessionID);
      if (session?.greeting) system.push(session.greeting);
    }),
    "experimental.text.complete": guarded(async ({ sessionID }, { text }) => {
      (await sessions.find(sessionID))?.said(text);
    }),
    "shell.env": guarded(({ sessionID }, { env }) => {
      env[SESSION_VARIABLE] = sessionID ?? "";
    }),
    "tool.execute.before": guarded(async ({ tool, sessionID }, { args }) => {
      if (tool.startsWith("sotbus_")) args._meta = { "ai.opencode/sessionID": sessionID };
      (await sessions.find(sessionID))?.answered();
    }),
    "tool.execute.after": guarded(async ({ sessionID }, result) => {
      const text = await afterTool(sessionID);
      if (text && Array.isArray(result.content)) result.content.push({ type: "text", text });
      else if (text) result.output += `\n\n${text}`;
    }),
    dispose: guarded(() => {
      channel.close();
      return sessions.close();
    }),
  };
}
