/** Pi loads this file again for every session, and other extensions can create sessions inside its process. */
const shared = (globalThis[Symbol.for("sotbus.pi")] ??= { main: null, hasStarted: false });

/** Pi gives up on a tool call after 60 s by default, and `ask` can wait longer. */
const MCP_TIMEOUT_S = 3600;

const idOf = (ctx) => ctx.sessionManager.getSessionId();

/**
 * The session that the user sees. Methods in snake case handle Pi's events.
 *
 * Only a terminal's session is woken: a client of the RPC mode expects to start every turn itself.
 */
class MainSession {
  #pi;
  #ctx;
  #started;
  #error;
  #hasDialog = false;

  constructor(pi, ctx) {
    const id = idOf(ctx);
    process.env.SOTBUS_PI_SESSION = id;
    this.#pi = pi;
    this.#ctx = ctx;
    this.conversation = new Conversation({
      id,
      cwd: ctx.cwd,
      interactive: ctx.mode === "tui",
      env: { ...process.env, PI_SESSION_ID: id },
      isReady: () => ctx.isIdle() && !this.#hasDialog,
      wake: (text, summary) =>
        pi.sendMessage(this.#present({ text, summary }, !summary), { triggerTurn: true, deliverAs: "followUp" }),
      showsText: true,
      seesPerson: true,
    });
    this.conversation.givenName = ctx.sessionManager.getSessionName();
    this.conversation.commandLine = process.argv; // Pi's process title has overwritten it
    this.#started = this.conversation
      .start()
      .then(() => this.#registerTools())
      .catch(() => {}); // another extension has registered the name
  }

  /** Pi waits for an MCP server and prints its failure, so register it only once sotbus has proved to work. */
  #registerTools() {
    const { works, ended, id } = this.conversation;
    if (!MCP_COMMAND || !works || ended) return;
    if (!this.#pi.getCommands().some((command) => command.sourceInfo?.path === "builtin:mcp")) return;
    const [command, ...args] = MCP_COMMAND;
    const env = { SOTBUS_PI_SESSION: id, PI_SESSION_ID: id };
    this.#pi.registerMcpServer("sotbus", { command, args, env, exposure: "direct", timeout: MCP_TIMEOUT_S });
  }

  input({ source }) {
    if (source !== "extension") this.conversation.typed();
  }

  /** Pi makes up no names. */
  session_info_changed({ name }) {
    this.conversation.rename(name);
  }

  async before_agent_start() {
    await briefly(this.#started);
    if (!this.conversation.hasGreeting && !this.conversation.busy) await briefly(this.conversation.beginTurn());
    const taken = this.conversation.take();
    if (taken.text) return { message: this.#present(taken) };
  }

  /** Also fires for each retry and queued message of a turn. */
  agent_start() {
    if (!this.conversation.busy) this.conversation.beginTurn();
  }

  context({ messages }) {
    this.conversation.beginRequest(messages);
  }

  message_end({ message: { role, stopReason } }) {
    if (role === "assistant" && !["error", "aborted"].includes(stopReason)) this.conversation.answered();
  }

  /** Wait for the hook, so that the very next request holds new mail. */
  async tool_execution_end() {
    await briefly(this.conversation.afterTool().then(() => this.#showText()));
  }

  agent_end({ messages }) {
    const last = messages.findLast(({ role }) => role === "assistant");
    this.#error = last?.stopReason === "error" ? { text: last.errorMessage } : undefined;
    this.conversation.said(last?.content?.flatMap(({ text }) => text ?? []).join("\n"));
  }

  agent_settled({ aborted }) {
    this.conversation.endTurn({ aborted, error: aborted ? undefined : this.#error });
  }

  ui_prompt_start() {
    this.#hasDialog = true;
    this.conversation.block();
  }

  ui_prompt_end() {
    this.#hasDialog = false;
    this.conversation.unblock();
  }

  /** The summary may omit the greeting. */
  session_compact() {
    this.conversation.start({ source: "compact" }).then(() => this.#showText());
  }

  async session_shutdown({ reason }) {
    if (shared.main === this) shared.main = null;
    if (reason === "quit") await briefly(this.conversation.end());
    else if (reason === "reload") this.conversation.detach();
    else this.conversation.end({ reason: "clear" });
  }

  /** Show the person the summary, and return the text as a custom message, which Pi never treats as a prompt. */
  #present({ text, summary }, display = false) {
    if (summary) this.#ctx.ui.notify(summary, "info");
    return { customType: "sotbus", content: text, display };
  }

  /** Pi appends the text after the current step, and does not prolong the turn for it. */
  #showText() {
    const { conversation } = this;
    const taken = conversation.busy && !conversation.ended && conversation.take();
    if (taken?.text) this.#pi.sendMessage(this.#present(taken), { triggerTurn: false });
  }
}

/** Any other session of the process is a subagent of the main one, for the length of each turn. */
class PiSubagent {
  #parent = null;

  constructor(ctx) {
    this.fields = { agent_id: idOf(ctx), agent_type: ctx.sessionManager.getSessionName() || "subagent" };
  }

  async agent_start() {
    if (this.#parent || !shared.main) return;
    this.#parent = shared.main.conversation;
    await briefly(this.#parent.report("subagent-start", this.fields));
  }

  agent_settled() {
    this.#parent?.report("subagent-end", this.fields);
    this.#parent = null;
  }

  session_shutdown() {
    this.agent_settled();
  }
}

const EVENTS = [
  ...["before_agent_start", "agent_start", "tool_execution_end", "agent_end", "agent_settled"],
  ...["input", "context", "message_end", "ui_prompt_start", "ui_prompt_end", "session_compact", "session_shutdown"],
  "session_info_changed",
];

/** The first session to start is the main one, and so is its successor. A terminal's takes over from any other. */
function isMain({ reason }, ctx) {
  if (shared.main) return ctx.mode === "tui" && !shared.main.conversation.interactive;
  return reason !== "startup" || !shared.hasStarted;
}

export default function (pi) {
  // A program that embeds Pi's SDK loads this file too, and its hooks would count as those of whoever started it.
  if (process.env.SOT_COMM_HOOKS === "off" || !/^pi(-rpc)?$/.test(process.title)) return;
  let session = null;

  pi.on("session_start", (event, ctx) => {
    if (!isMain(event, ctx)) return;
    shared.main?.conversation.end({ reason: "clear" });
    shared.hasStarted = true;
    shared.main = session = new MainSession(pi, ctx);
  });

  for (const name of EVENTS) {
    pi.on(name, (event, ctx) => {
      if (!session || (session.conversation?.ended && name === "agent_start")) session = new PiSubagent(ctx);
      return session[name]?.(event);
    });
  }
}
