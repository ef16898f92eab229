// opencode 2: one service for all terminals, which sets the plugin up once for each project folder.

/** The service has the environment of whichever terminal came first. These must not apply to the others. */
const IDENTITY = [...PINS, "SOT_COMM_NAME", "SOT_COMM_EXPERTISE"];
const IS_SERVICE = process.argv.includes("--service");

const TURN_ENDS = {
  "session.execution.succeeded": { aborted: false },
  "session.execution.failed": { aborted: true },
  "session.execution.interrupted": { aborted: true },
};

/** The kind of failure for each type of error that tells more than its HTTP status. */
const FAILURES = {
  "provider.rate-limit": "limit",
  "provider.chatgpt-limit": "limit",
  "provider.free-limit": "limit",
  "provider.go-limit": "limit",
  "provider.internal": "outage",
  "provider.timeout": "outage",
  "provider.transport": "outage",
  "provider.auth": "login",
  "provider.quota": "login",
  "provider.budget-limit": "login",
  "provider.model-budget-limit": "login",
};

function turnError2({ type, status, retryAfterMs }) {
  return { kind: FAILURES[type], status, retryAfterS: retryAfterMs / 1000 };
}

function dropIdentity(env) {
  if (IS_SERVICE) for (const name of IDENTITY) delete env[name];
  return env;
}

/** Resolves when a terminal's call is aborted or has expired. */
function lease(signal) {
  return new Promise((resolve) => {
    if (signal.aborted) return resolve();
    signal.addEventListener("abort", resolve, { once: true });
    later(LEASE_MS, resolve);
  });
}

async function server2(ctx) {
  if (IS_OFF || !ctx.session?.hook) return; // version 1 calls this too, with a smaller context
  const lookUp = (sessionID) => ctx.session.get({ sessionID });
  const hasSynthetic = Boolean(ctx.session.synthetic);
  const commands = new Commands();
  const sessions = new OpencodeSessions({
    cwd: ctx.location.directory,
    env: dropIdentity({ ...process.env }),
    commands,
    lookUp,
    hasSynthetic,
    wake: (sessionID, text, description) =>
      hasSynthetic
        ? ctx.session.synthetic({ sessionID, text, description, delivery: "queue" })
        : ctx.session.prompt({ sessionID, text, delivery: "queue" }),
  });

  /** The sessions that run a script. The results of its tool calls go to the script, and not to the model. */
  const scripts = new Set();

  /** The sessions whose next title is not the user's: it is being generated, or the model is setting it. */
  const madeUp = new Set();
  let seesGeneration = false;

  /** Events of all folders arrive here, so they never open a session. Hooks and calls come only for this folder. */
  const onEvent = guarded(async ({ type, data }) => {
    const isUsersTitle = type === "session.renamed" && !madeUp.delete(data.sessionID) && seesGeneration;
    const session = await sessions.find(data.sessionID ?? data.form?.sessionID);
    if (!session) return;
    if (type in TURN_ENDS) scripts.delete(data.sessionID);
    if (type === "session.execution.succeeded") session.answered();
    if (type === "session.execution.started") session.started();
    else if (type in TURN_ENDS) session.stopped(TURN_ENDS[type].aborted, data.error && turnError2(data.error));
    else if (type === "session.text.ended") session.said(data.text);
    else if (isUsersTitle) session.renamed(data.title);
    else if (type === "session.deleted") session.leave();
    else if (type === "session.moved") sessions.forget(data.sessionID);
    else if (type === "permission.asked" || type === "form.created") session.root.blocked();
    else if (/^(permission\.replied|form\.(replied|cancelled))$/.test(type)) session.root.unblocked();
  });
  const unloaded = new AbortController();
  guarded(async () => {
    for await (const event of ctx.event.subscribe({ signal: unloaded.signal })) onEvent(event);
  })();

  await ctx.rpc.register(RPC, {
    async show({ id, replaces }, { signal }) {
      const { root } = await sessions.open(id);
      const hide = root.show(replaces);
      await lease(signal);
      hide();
      return null;
    },
  });

  await ctx.session.hook(
    "prompt",
    guarded(({ sessionID }) => sessions.prompted(sessionID, true)),
  );
  await ctx.session.hook(
    "context",
    guarded(async ({ sessionID, system, messages }) => {
      const session = await sessions.open(sessionID);
      if (session.greeting) system.push({ type: "text", text: session.greeting });
      session.beginRequest(messages);
    }),
  );
  await guarded(async () => {
    await ctx.session.hook("title", ({ sessionID }) => void madeUp.add(sessionID));
    seesGeneration = true;
  })();
  await ctx.shell.hook(
    "create.before",
    guarded(({ env }) => dropIdentity(env)),
  );

  await ctx.tool.hook(
    "execute.before",
    guarded(async ({ tool, sessionID, input }) => {
      if (tool === "execute") scripts.add(sessionID);
      if (tool.endsWith("session_rename")) madeUp.add(input?.sessionID ?? sessionID);
      (await sessions.find(sessionID))?.answered();
    }),
  );
  await ctx.tool.hook(
    "execute.after",
    guarded(async ({ tool, sessionID, result }) => {
      if (tool === "execute") scripts.delete(sessionID);
      if (scripts.has(sessionID) || !(result || hasSynthetic)) return; // a failed call has no result to add to
      const { text, summary } = (await (await sessions.find(sessionID))?.afterTool()) ?? {};
      if (!text) return;
      if (hasSynthetic && (summary || !result)) {
        const description = summary || text;
        return ctx.session.synthetic({ sessionID, text, description, delivery: "steer", resume: false });
      }
      const { content = JSON.stringify(result.output) ?? "" } = result;
      result.content = typeof content === "string" ? `${content}\n\n${text}` : [...content, { type: "text", text }];
    }),
  );

  const addServer = guarded(async () => {
    const server = await commands.mcpServer();
    if (!server || unloaded.signal.aborted) return;
    await ctx.mcp.transform((servers) => {
      if (servers.get("sotbus")) servers.update("sotbus", withoutSession);
      else servers.set("sotbus", server);
    });
  });
  await briefly(addServer());

  return guarded(() => {
    unloaded.abort();
    return sessions.close();
  });
}
