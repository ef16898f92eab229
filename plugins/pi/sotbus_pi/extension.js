export default function (pi) {
  let conversation, started;
  const message = (content, display) => ({ customType: "sotbus", content, display });
  pi.on("session_start", (event, ctx) => {
    conversation = new Conversation({
      id: ctx.sessionManager.getSessionId(),
      cwd: ctx.cwd,
      interactive: ctx.mode === "tui",
      wake: (text) => pi.sendMessage(message(text, true), { triggerTurn: true, deliverAs: "followUp" }),
    });
    started = conversation.start();
  });
  pi.on("before_agent_start", async () => {
    conversation.beginTurn();
    await briefly(started);
    const text = conversation.takeText();
    if (text) return { message: message(text, false) };
  });
  pi.on("agent_settled", ({ aborted }) => void conversation.endTurn({ aborted }));
  pi.on("session_shutdown", () => briefly(conversation.end()));
}
