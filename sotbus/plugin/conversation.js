import { spawn } from "node:child_process";
import { statSync } from "node:fs";
import { homedir } from "node:os";

/** The longest that the agent ever waits for sotbus. After one timeout it does not wait until a hook succeeds. */
const PATIENCE_MS = 1500;
/** A hook gives up after 20 s by itself; one that still runs after this long is killed. */
const KILL_MS = 25_000;
/** The pause before the next watcher, after one that failed or a wake that started no turn. */
const RETRY_MS = 30_000;
/** How often a postponed wake asks whether the agent is ready. */
const READY_MS = 200;
const WOKEN = 2;
const NO_OUTPUT = { text: "", summary: "", offer: "" };

/** Global, because agents load an extension more than once. */
const health = (globalThis[Symbol.for("sotbus.health")] ??= { unresponsive: false });
const running = new Set();

function killHooks() {
  for (const child of running) child.kill("SIGKILL");
}

/** Kill a hook when the agent exits. The listener goes with the last hook, because agents reload their extensions. */
function supervise(child) {
  if (!running.size) process.on("exit", killHooks);
  running.add(child);
  const forget = () => running.delete(child) && !running.size && process.off("exit", killHooks);
  child.on("exit", forget).on("error", forget);
}

/** Run `sotbus hook EVENT`. `done` never rejects, and nothing here keeps the agent from exiting. */
function runHook(event, input, env) {
  let child;
  let giveUp;
  const done = new Promise((resolve) => {
    const output = { stdout: "", stderr: "" };
    giveUp = () => resolve({ status: null, ...output });
    try {
      child = spawn(COMMAND[0], [...COMMAND.slice(1), "hook", event, "--harness", HARNESS], { env, cwd: "/" });
      supervise(child);
      child.on("error", giveUp);
      child.on("close", (status) => resolve({ status, ...output }));
      for (const name of Object.keys(output)) {
        child[name].setEncoding("utf8").on("data", (text) => (output[name] = (output[name] + text).slice(-65536)));
      }
      child.stdin.on("error", () => {}).end(JSON.stringify(input));
      for (const handle of [child, child.stdin, child.stdout, child.stderr]) handle.unref?.();
    } catch {
      giveUp();
    }
  });
  const kill = () => {
    child?.kill("SIGKILL");
    later(PATIENCE_MS, giveUp); // the child of a wrapper script may keep the pipes open
  };
  return { done, kill };
}

/** Parse a hook's output: `text` for the agent, `summary` for the person, and `offer` if the text holds mail. */
function parseOutput(stdout) {
  let given;
  try {
    given = JSON.parse(stdout);
  } catch {}
  const field = (name) => (typeof given?.[name] === "string" ? given[name] : "");
  return { text: field("text"), summary: field("summary"), offer: field("offer") };
}

function later(ms, action) {
  const timer = setTimeout(action, ms);
  timer.unref?.();
  return timer;
}

/** Wait for a report, but only briefly. */
async function briefly(promise) {
  if (health.unresponsive) return;
  let timer;
  const timeout = new Promise((resolve) => (timer = setTimeout(resolve, PATIENCE_MS)));
  await Promise.race([promise, timeout.then(() => (health.unresponsive = true))]);
  clearTimeout(timer);
}

/**
 * One conversation of the agent, as a sotbus session.
 *
 * Events are reported in order and in the background. Each method that reports one returns a promise that never
 * rejects; pass it to `briefly` where the agent has to wait. While the conversation is idle a watcher waits for mail.
 */
class Conversation {
  #queue;
  /** Outputs that the agent has not taken yet. */
  #kept = [];
  /** Outputs with mail that it has taken; those of them in the latest model request; the offers to report as shown. */
  #offered = [];
  #requested = [];
  #shown = [];
  #typed = false;
  /** Whether the model has answered in this turn, and whether it has not since a turn failed. */
  #hasAnswered = false;
  #hasFailed = false;
  #lastWords;
  #watcher = null;
  #turns = 0;
  #checking = false;
  busy = false;
  ended = false;
  /** Whether the last hook ran and exited with status 0. */
  works = false;
  /** Whether a hook has given the greeting. If the start has failed, `beginTurn` resolves once that is made up for. */
  hasGreeting = false;
  /** In a process with several conversations, the ID of the one that this new one has replaced in its terminal. */
  replaces;
  /** The name that the user gave it. Set it before `start`, and call `rename` later. */
  givenName;

  /**
   * `wake(text, summary)` starts a turn, and is called only between turns; if it throws, the conversation is idle.
   * A wake is postponed while `isReady()` is false. A conversation that is not `interactive` is never woken.
   * `env` is the environment of the hooks. No event is reported before the promise `after` has resolved.
   *
   * With `showsText`, texts may hold mail, so they must never be passed on as the person's prompt. The extension must
   * then call `beginRequest` and `answered`. With `seesPerson` it must call `typed`, and the session has a wake budget.
   */
  constructor({ id, cwd, wake, isReady = () => true, interactive = true, env = process.env, after, ...abilities }) {
    const { showsText = false, seesPerson = false } = abilities;
    this.#queue = Promise.resolve(after);
    Object.assign(this, { id, cwd, wake, isReady, interactive, env, showsText, seesPerson });
  }

  /** Join. The greeting goes to `takeText`. */
  start(fields) {
    return this.#run("start", fields).then((output) => {
      this.#keepGreeting(output);
      this.#watch();
    });
  }

  beginTurn() {
    this.busy = true;
    this.#hasAnswered = false;
    this.#lastWords = "";
    this.#turns++;
    this.#stopWatching();
    return this.#prompt();
  }

  /** Note that the person has submitted a prompt, before or during a turn. That restores the wake budget. */
  typed() {
    this.#typed = true;
    this.#hasFailed = false;
    if (this.busy) this.#prompt();
  }

  /** Report the running turn again, as after a change of `interactive`. A greeting goes to `takeText`. */
  repeatPrompt() {
    return this.#prompt();
  }

  /** Make a name the session's label. Never pass one that the agent made up. */
  rename(name) {
    this.givenName = name;
    return this.report("rename");
  }

  /** Note which mail a model request holds. `messages` is any JSON value with the request's texts in it. */
  beginRequest(messages) {
    const request = this.#offered.length ? JSON.stringify(messages) : "";
    this.#requested = this.#offered.filter(({ text }) => request.includes(JSON.stringify(text).slice(1, -1)));
  }

  /** Note that the model has answered the latest request. The next hook marks the mail in it as read. */
  answered() {
    const requested = this.#requested.splice(0);
    this.#offered = this.#offered.filter((output) => !requested.includes(output));
    this.#shown.push(...requested.map(({ offer }) => offer));
    if (this.#hasFailed && this.busy) this.#prompt({ answered: true });
    [this.#hasAnswered, this.#hasFailed] = [true, false];
  }

  /** Note the text of the model's latest message. The end of the turn reports it, for the person alone. */
  said(text = "") {
    this.#lastWords = text;
  }

  /** After a tool call. A notice of new mail goes to `takeText`. */
  async afterTool(fields) {
    if (this.#checking || !(this.#shown.length || this.#isDue())) return;
    this.#checking = true;
    this.#keep(await this.#run("tool", fields));
    this.#checking = false;
  }

  /** A dialog waits for the user. */
  block() {
    return this.report("blocked");
  }

  async unblock() {
    this.#keep(await this.#run(this.busy ? "tool" : "turn-abort"));
  }

  /**
   * Unless the turn was `aborted` or ended at an `error`, unread mail starts another one.
   *
   * `error` has what is known of the `kind` of failure, the HTTP `status`, the `text` and `retryAfterS`. The text only
   * helps to find the kind, and is never passed on.
   */
  async endTurn({ aborted = false, error } = {}) {
    this.busy = false;
    const turns = this.#turns;
    [this.#offered, this.#requested] = [[], []]; // mail without proof stays unread
    const failure = error && {
      failure: error.kind ?? Conversation.#failureKind(error),
      resets_at: error.retryAfterS > 0 ? Date.now() / 1000 + Number(error.retryAfterS) : undefined,
      answered: this.#hasAnswered,
    };
    if (error) this.#hasFailed = true;
    const words = { last_words: this.#lastWords };
    this.#lastWords = undefined; // an end that is repeated while idle leaves the stored ones alone
    const reason = await (aborted || error ? this.#run("turn-abort", failure) : this.#run("turn-end", words));
    if (turns !== this.#turns) this.#keep(reason);
    else if (reason.text) this.#wake(reason);
    else this.#watch();
  }

  /** Leave. With `{ reason: "clear" }` the process goes on with another conversation, and keeps its handle. */
  end(fields) {
    const done = this.report("end", fields);
    this.detach();
    return done;
  }

  /** Stop without leaving, so that a reloaded extension can take over. Resolves once no hook runs. */
  detach() {
    this.ended = true;
    this.#stopWatching();
    return this.#queue;
  }

  /** What the agent has not been shown yet, or "". */
  takeText() {
    return this.take().text;
  }

  /** Take only the greeting, or "". */
  takeGreeting() {
    const greeting = this.#kept.findLast(({ isGreeting }) => isGreeting);
    this.#kept = this.#kept.filter(({ isGreeting }) => !isGreeting);
    return greeting?.text ?? "";
  }

  /** Return the same as `text`, and as `summary` what to show the person for it. */
  take() {
    const outputs = this.#kept.splice(0);
    this.#offered.push(...outputs.filter(({ offer }) => offer));
    const join = (name) => outputs.flatMap((output) => output[name] || []).join("\n");
    return { text: join("text"), summary: join("summary") };
  }

  /** Report any event; resolves to the hook's text for the agent, or "". */
  report(event, fields) {
    return this.#run(event, fields).then(({ text }) => text);
  }

  static #failureKind({ text = "", status = Number(/^\D{0,40}\b([45]\d\d)\b/.exec(text)?.[1]) }) {
    if ([401, 402, 403].includes(status) || /insufficient_quota|credit balance/i.test(text)) return "login";
    if (status === 429) return "limit";
    if (status >= 400) return status >= 500 || status === 408 ? "outage" : "other";
    if (/(rate|usage).?limit/i.test(text)) return "limit";
    if (/api.?key|unauthori[sz]ed|authentication/i.test(text)) return "login";
    const outage = /overloaded|unavailable|server.?error|connect|network|socket|fetch failed|timed?.?out|terminated/i;
    return outage.test(text) ? "outage" : "other";
  }

  #run(event, fields) {
    if (this.ended) return Promise.resolve(NO_OUTPUT);
    const input = this.#input(fields);
    if (event === "prompt" && this.seesPerson) [input.by_person, this.#typed] = [this.#typed, false];
    return (this.#queue = this.#queue.then(async () => {
      if (this.ended && event !== "end") return NO_OUTPUT; // a backlog must not delay the end
      const shown = input.agent_id ? [] : this.#shown.splice(0); // a subagent's hook would ignore them
      const hook = runHook(event, shown.length ? { ...input, shown } : input, this.env);
      const timer = later(KILL_MS, hook.kill);
      const began = Date.now();
      const { status, stdout } = await hook.done;
      clearTimeout(timer);
      this.works = status === 0;
      if (this.works && Date.now() - began < PATIENCE_MS) health.unresponsive = false;
      if (!this.works) this.#shown.unshift(...shown);
      return this.works ? parseOutput(stdout) : NO_OUTPUT;
    }));
  }

  #input(fields) {
    const { id, cwd, interactive, replaces, showsText, givenName, commandLine } = this;
    const optional = { replaces, given_name: givenName, arguments: commandLine, shows_text: showsText || undefined };
    return { session_id: id, cwd, interactive, ...optional, ...fields };
  }

  #prompt(fields) {
    return this.#run("prompt", fields).then((output) => this.#keepGreeting(output));
  }

  #keepGreeting(output) {
    if (output.text) this.hasGreeting = true;
    this.#keep({ ...output, isGreeting: true });
  }

  #keep(output) {
    this.#dropSuperseded(output);
    if (output.text) this.#kept.push(output);
  }

  /** Drop the offers that were not taken if `output` is a new one, which holds all unread mail. */
  #dropSuperseded(output) {
    if (output.offer) this.#kept = this.#kept.filter(({ offer }) => !offer);
  }

  /** The hooks date this file for their next work, and the node resets it when mail arrives. */
  #isDue() {
    try {
      const cache = this.env.XDG_CACHE_HOME || `${this.env.HOME || homedir()}/.cache`;
      return statSync(`${cache}/sotbus/hook-${this.id}`).mtimeMs <= Date.now();
    } catch {
      return true;
    }
  }

  async #wake(output, turns = this.#turns) {
    if (this.ended || !this.interactive) return;
    if (this.busy || turns !== this.#turns) return this.#keep(output);
    const restUnlessStarted = () => turns === this.#turns && !this.busy && this.endTurn({ aborted: true });
    try {
      if (!this.isReady()) return later(READY_MS, () => this.#wake(output, turns));
      this.#dropSuperseded(output);
      if (output.offer) this.#offered.push(output);
      await this.wake(output.text, output.summary);
      later(RETRY_MS, restUnlessStarted);
    } catch {
      restUnlessStarted();
    }
  }

  async #watch() {
    if (this.#watcher || this.busy || this.ended || !this.interactive) return;
    const watcher = (this.#watcher = runHook("wait", this.#input(), this.env));
    const { status, stdout, stderr } = await watcher.done;
    const line = status === WOKEN && stderr.match(/^\[sot-comm\] .*/m)?.[0]; // a broken program may exit with 2 too
    const output = line ? parseOutput(stdout) : NO_OUTPUT;
    if (line) output.text ||= line;
    if (this.#watcher !== watcher) return this.#keep(output);
    this.#watcher = null;
    if (line) this.#wake(output);
    else if (status !== 0) later(RETRY_MS, () => this.#watch());
  }

  #stopWatching() {
    this.#watcher?.kill();
    this.#watcher = null;
  }
}
