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
  #texts = [];
  #watcher = null;
  #turns = 0;
  #checking = false;
  busy = false;
  ended = false;
  /** Whether the last hook ran and exited with status 0. */
  works = false;
  /** In a process with several conversations, the ID of the one that this new one has replaced in its terminal. */
  replaces;

  /**
   * `wake(text)` starts a turn, and is called only between turns; if it throws, the conversation counts as idle.
   * A wake is postponed while `isReady()` is false. A conversation that is not `interactive` is never woken.
   * `env` is the environment of the hooks. No event is reported before the promise `after` has resolved.
   */
  constructor({ id, cwd, wake, isReady = () => true, interactive = true, env = process.env, after }) {
    this.#queue = Promise.resolve(after);
    Object.assign(this, { id, cwd, wake, isReady, interactive, env });
  }

  /** Join. The greeting goes to `takeText`. */
  start(fields) {
    return this.report("start", fields).then((text) => {
      this.#keep(text);
      this.#watch();
    });
  }

  beginTurn() {
    this.busy = true;
    this.#turns++;
    this.#stopWatching();
    return this.report("prompt");
  }

  /** After a tool call. A notice of new mail goes to `takeText`. */
  async afterTool(fields) {
    if (this.#checking || !this.#isDue()) return;
    this.#checking = true;
    this.#keep(await this.report("tool", fields));
    this.#checking = false;
  }

  /** A dialog waits for the user. */
  block() {
    return this.report("blocked");
  }

  async unblock() {
    this.#keep(await this.report(this.busy ? "tool" : "turn-abort"));
  }

  /** Unless the turn was `aborted`, unread mail starts another one. */
  async endTurn({ aborted = false } = {}) {
    this.busy = false;
    const turns = this.#turns;
    const reason = await this.report(aborted ? "turn-abort" : "turn-end");
    if (turns !== this.#turns) this.#keep(reason);
    else if (reason) this.#wake(reason);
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
    return this.#texts.splice(0).join("\n");
  }

  /** Report any event; resolves to the hook's text for the agent, or "". */
  report(event, fields) {
    if (this.ended) return Promise.resolve("");
    const input = this.#input(fields);
    return (this.#queue = this.#queue.then(async () => {
      if (this.ended && event !== "end") return ""; // a backlog must not delay the end
      const hook = runHook(event, input, this.env);
      const timer = later(KILL_MS, hook.kill);
      const began = Date.now();
      const { status, stdout } = await hook.done;
      clearTimeout(timer);
      this.works = status === 0;
      if (this.works && Date.now() - began < PATIENCE_MS) health.unresponsive = false;
      try {
        const { text } = JSON.parse(stdout);
        return status === 0 && typeof text === "string" ? text : "";
      } catch {
        return "";
      }
    }));
  }

  #input(fields) {
    return { session_id: this.id, cwd: this.cwd, interactive: this.interactive, replaces: this.replaces, ...fields };
  }

  #keep(text) {
    if (text) this.#texts.push(text);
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

  async #wake(text, turns = this.#turns) {
    if (this.ended || !this.interactive) return;
    if (this.busy || turns !== this.#turns) return this.#keep(text);
    const restUnlessStarted = () => turns === this.#turns && !this.busy && this.endTurn({ aborted: true });
    try {
      if (!this.isReady()) return later(READY_MS, () => this.#wake(text, turns));
      await this.wake(text);
      later(RETRY_MS, restUnlessStarted);
    } catch {
      restUnlessStarted();
    }
  }

  async #watch() {
    if (this.#watcher || this.busy || this.ended || !this.interactive) return;
    const watcher = (this.#watcher = runHook("wait", this.#input(), this.env));
    const { status, stderr } = await watcher.done;
    const line = status === WOKEN && stderr.match(/^\[sot-comm\] .*/m)?.[0]; // a broken program may exit with 2 too
    if (this.#watcher !== watcher) return this.#keep(line);
    this.#watcher = null;
    if (line) this.#wake(line);
    else if (status !== 0) later(RETRY_MS, () => this.#watch());
  }

  #stopWatching() {
    this.#watcher?.kill();
    this.#watcher = null;
  }
}
