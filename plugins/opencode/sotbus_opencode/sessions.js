// What both versions share: which of opencode's sessions are on the bus, and when they may be woken.

/** The variables that give a terminal a fixed identity. */
const PINS = ["SOT_COMM_SELF_FILE", "SOT_WORKSPACE_ID"];
/** A prompt whose turn has not begun after this long was rejected, or asked for no reply. */
const BEGIN_MS = 15_000;

/** The latest leaves of this process. It outlives a reload of the plugin, whose joins must not overtake them. */
const LEAVES = Symbol.for("sotbus.opencode.leaves");

/** Wrap a callback for opencode, which fails the turn if one throws. */
function guarded(callback) {
  return async (...values) => {
    try {
      await callback(...values);
    } catch {}
  };
}

/**
 * A top-level session. It is on the bus while a terminal shows it, or while it or one of its subagents works.
 * With `wake_closed` it stays after a terminal has shown it. It can join again, under the same ID.
 */
class Root {
  #conversation = null;
  #viewers = 0;
  #wasShown = false;
  #replaces;
  #givenName;
  #running = false;
  #subagents = new Set();
  #timer;
  #greeting = "";
  /** Resolves once the bus knows this session. */
  ready = Promise.resolve();

  constructor(id, host) {
    Object.assign(this, { id, host, root: this });
  }

  /** The text for each model request. If the start has failed, the hook of any later prompt may bring it. */
  get greeting() {
    this.#keepGreeting();
    return this.#greeting;
  }

  /** A prompt was accepted. No wake may start a turn from now on. */
  prompted(byPerson = false) {
    if (byPerson) this.#join().typed();
    if (this.#running) return;
    this.#beginTurn();
    this.#timer = later(BEGIN_MS, () => this.#endTurn(true));
  }

  started() {
    this.#running = true;
    this.#beginTurn();
  }

  stopped(aborted, error) {
    if (this.#running) this.#endTurn(aborted, error);
  }

  beginRequest(messages) {
    this.#conversation?.beginRequest(messages);
  }

  answered() {
    this.#conversation?.answered();
  }

  said(text) {
    this.#conversation?.said(text);
  }

  /** After a tool call; resolves to the `text` and `summary` of a notice of new mail, if there is one. */
  async afterTool() {
    await briefly(this.#conversation?.afterTool());
    return this.#conversation?.take();
  }

  /** The user has named it. */
  renamed(name) {
    this.#givenName = name;
    this.#conversation?.rename(name);
  }

  blocked() {
    this.#conversation?.block();
  }

  unblocked() {
    this.#conversation?.unblock();
  }

  /**
   * A terminal shows it, until the returned function is called. `replaces` is the ID of the conversation that the
   * terminal has left by `/new`. It counts only from the first terminal, which is the one that created this session.
   */
  show(replaces = "") {
    this.#replaces ??= replaces;
    this.#viewers++;
    const isFirstShow = !this.#wasShown;
    this.#wasShown = true;
    const joined = this.#conversation;
    Object.assign(this.#join(), { interactive: true, replaces: this.#replaces });
    if (joined && !joined.busy && this.#viewers === 1) joined.endTurn(); // makes up for a wake that was withheld
    else if (joined && isFirstShow) joined.repeatPrompt(); // its turn began before it was known to be interactive
    return () => {
      this.#viewers--;
      return this.#review();
    };
  }

  beginSubagent(fields) {
    this.#subagents.add(fields.agent_id);
    return this.#join().report("subagent-start", fields);
  }

  endSubagent(fields) {
    this.#subagents.delete(fields.agent_id);
    this.#conversation?.report("subagent-end", fields);
    this.#review();
  }

  leave() {
    clearTimeout(this.#timer);
    const left = this.#conversation?.end();
    globalThis[LEAVES] = Promise.all([globalThis[LEAVES], left]).then(() => {});
    this.#conversation = null;
    this.#wasShown = false;
  }

  #join() {
    if (this.#conversation) return this.#conversation;
    const { cwd, env, hasSynthetic } = this.host;
    const conversation = new Conversation({
      id: this.id,
      cwd,
      env: { ...env, [SESSION_VARIABLE]: this.id },
      interactive: this.#wasShown,
      wake: (text, summary) => this.#wake(text, summary || text),
      showsText: hasSynthetic,
      seesPerson: hasSynthetic,
      after: globalThis[LEAVES],
    });
    conversation.givenName = this.#givenName;
    this.ready = conversation.start().then(() => (this.#greeting = conversation.takeGreeting()));
    return (this.#conversation = conversation);
  }

  #beginTurn() {
    clearTimeout(this.#timer);
    const conversation = this.#join();
    if (conversation.busy) return;
    const begun = conversation.beginTurn();
    this.ready = this.ready.then(async () => {
      if (!this.greeting) await begun; // the start has failed, so the prompt's hook has the greeting
    });
  }

  #keepGreeting() {
    this.#greeting ||= this.#conversation?.takeGreeting() ?? "";
  }

  #endTurn(aborted, error) {
    this.#running = false;
    const conversation = this.#conversation;
    if (!conversation) return;
    this.#keepGreeting();
    conversation.takeText(); // the end of the turn checks for mail again
    if (this.#wasShown || this.#subagents.size) conversation.endTurn({ aborted, error });
    else conversation.busy = false;
    this.#review();
  }

  /** Whether mail may start a turn. A pin is one identity, which the conversation on the screen needs. */
  async #mayWake() {
    if (this.#viewers) return true;
    const { env, commands } = this.host;
    const isKept = this.#wasShown && !PINS.some((name) => env[name]) && (await commands.wakesClosed());
    return isKept || this.#viewers > 0;
  }

  async #review() {
    const isUnused = () => this.#conversation && !this.#conversation.busy && !this.#subagents.size && !this.#viewers;
    if (isUnused() && !(await this.#mayWake()) && isUnused()) this.leave();
  }

  async #wake(text, summary) {
    const conversation = this.#conversation;
    if (!(await this.#mayWake())) return this.#review();
    if (conversation.ended || conversation.busy) return;
    this.prompted();
    await this.host.wake(this.id, text, summary).catch(() => {}); // the timer of `prompted` ends a turn never begun
  }
}

/** A session that another one started. It has no ID of its own on the bus, but an address below its root's. */
class OpencodeSubagent {
  #running = false;
  greeting = "";
  ready = Promise.resolve();

  constructor(id, type, root) {
    this.fields = { agent_id: id, agent_type: type };
    this.root = root;
  }

  prompted() {
    this.started();
  }

  started() {
    if (!this.#running) this.ready = this.root.beginSubagent(this.fields);
    this.#running = true;
  }

  stopped() {
    if (this.#running) this.root.endSubagent(this.fields);
    this.#running = false;
  }

  beginRequest() {}

  answered() {}

  said() {}

  afterTool() {}

  renamed() {}

  leave() {
    this.stopped();
  }
}

/**
 * The sessions of one project folder.
 *
 * `host` has `cwd`, `env`, `commands`, `wake(id, text, summary)`, and `lookUp(id)` for opencode's record of a
 * session. `hasSynthetic` says that a wake is a synthetic message, and not a prompt.
 */
class OpencodeSessions {
  #sessions = new Map();
  #closed = false;

  constructor(host) {
    this.host = host;
  }

  /** A session, looked up at its first use: a subagent's prompt can precede the event that names its parent. */
  open(id) {
    if (this.#closed) return Promise.reject(new Error("the plugin was unloaded"));
    if (!this.#sessions.has(id)) {
      const session = this.host.lookUp(id).then(async ({ parentID, agent, time, title }) => {
        const parent = parentID && (await this.open(parentID));
        const made = parent ? new OpencodeSubagent(id, agent, parent.root) : new Root(id, this.host);
        made.title = title;
        if (time?.busy > (time?.idle ?? 0)) made.started(); // version 2 reloads plugins in the middle of a turn
        return made;
      });
      this.#sessions.set(id, session);
      session.catch(() => this.#sessions.delete(id));
    }
    return this.#sessions.get(id);
  }

  /** A session that was opened here, or undefined. */
  find(id) {
    return this.#sessions.get(id);
  }

  /** A session has moved to another folder, whose instance of the plugin takes over. */
  async forget(id) {
    const session = await this.find(id);
    this.#sessions.delete(id);
    session?.leave();
  }

  /** Accept a prompt. Waiting for the join lets the first model request have the greeting, and its tools an ID. */
  async prompted(id, byPerson) {
    const session = await this.open(id);
    session.prompted(byPerson);
    await briefly(session.ready);
  }

  async close() {
    this.#closed = true;
    this.host.commands.kill();
    await Promise.allSettled([...this.#sessions.values()].map(async (session) => (await session).root.leave()));
    await briefly(globalThis[LEAVES]);
  }
}
