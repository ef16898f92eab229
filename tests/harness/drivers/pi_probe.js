// A Pi extension for the scenarios. It publishes Pi's own state, records its events, and adds dialogs and subagents.
import { appendFileSync, writeFileSync } from "node:fs";
import {
  createAgentSession,
  DefaultResourceLoader,
  getAgentDir,
  SessionManager,
} from "@earendil-works/pi-coding-agent";

const EVENTS = [
  ...["session_start", "before_agent_start", "agent_start", "tool_execution_end", "agent_end", "agent_settled"],
  ...["ui_prompt_start", "ui_prompt_end", "session_compact", "session_shutdown"],
];

async function runSubagent(prompt, cwd, noExtensions) {
  const resourceLoader = new DefaultResourceLoader({ cwd, agentDir: getAgentDir(), noExtensions });
  await resourceLoader.reload();
  const { session } = await createAgentSession({ cwd, resourceLoader, sessionManager: SessionManager.inMemory(cwd) });
  await session.bindExtensions({});
  await session.prompt(prompt);
  await session.extensionRunner.emit({ type: "session_shutdown", reason: "quit" });
  session.dispose();
}

export default function (pi) {
  let timer;
  pi.on("session_start", (event, ctx) => {
    if (ctx.mode !== "tui") return;
    const state = { id: ctx.sessionManager.getSessionId(), loaded: Date.now() };
    const path = `${process.env.HOME}/pi-${process.pid}`;
    timer = setInterval(() => writeFileSync(path, JSON.stringify({ ...state, idle: ctx.isIdle() })), 50);
  });
  pi.on("session_shutdown", () => clearInterval(timer));

  for (const name of EVENTS) {
    pi.on(name, ({ type, reason, aborted, messages }, ctx) => {
      messages &&= messages.map(({ role, stopReason }) => ({ role, stopReason }));
      const event = { type, reason, aborted, messages };
      const line = { id: ctx.sessionManager.getSessionId(), mode: ctx.mode, idle: ctx.isIdle(), event };
      appendFileSync(`${process.env.HOME}/pi-events.jsonl`, `${JSON.stringify(line)}\n`);
    });
  }

  pi.registerCommand("dialog", { handler: (words, ctx) => ctx.ui.confirm("Go ahead?", "") });
  pi.on("tool_call", async ({ input }, ctx) => {
    if (input.command?.includes("needs-approval")) await ctx.ui.confirm("Go ahead?", "");
  });

  pi.registerTool({
    name: "subagent",
    label: "Subagent",
    description: "Run a prompt in another session of this process",
    parameters: { type: "object", properties: { prompt: { type: "string" }, bare: { type: "boolean" } } },
    async execute(id, { prompt, bare }, signal, onUpdate, ctx) {
      await runSubagent(prompt, ctx.cwd, bare);
      return { content: [{ type: "text", text: "the subagent has finished" }], details: {} };
    },
  });
}
