// What the plugin asks sotbus, besides its hooks.

import { execFile } from "node:child_process";

const SESSION_VARIABLE = "OPENCODE_SESSION_ID";
const QUERY_MS = 10_000;

class Commands {
  #running = new Set();

  async wakesClosed() {
    try {
      const { settings } = JSON.parse(await this.#output("config", "show", "--json"));
      return settings.some(({ setting, value }) => setting === "plugin.opencode.wake_closed" && value === true);
    } catch {
      return false;
    }
  }

  /** The settings of the MCP server. Rejects while sotbus is broken, because opencode would wait for the server. */
  async mcpServer() {
    if (!MCP_COMMAND) return;
    await this.#output("--version");
    return withoutSession({ type: "local", command: MCP_COMMAND });
  }

  kill() {
    for (const child of this.#running) child.kill("SIGKILL");
  }

  #output(...words) {
    return new Promise((resolve, reject) => {
      const options = { cwd: "/", timeout: QUERY_MS, killSignal: "SIGKILL" };
      const child = execFile(COMMAND[0], [...COMMAND.slice(1), ...words], options, (error, output) => {
        this.#running.delete(child);
        if (error) reject(error);
        else resolve(output);
      });
      this.#running.add(child);
    });
  }
}

/** A nested opencode has the outer conversation's ID, which in an MCP server would override that of each call. */
function withoutSession(server) {
  if (server.type === "local") server.environment = { ...server.environment, [SESSION_VARIABLE]: "" };
  return server;
}
