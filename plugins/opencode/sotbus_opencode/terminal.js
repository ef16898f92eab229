// The terminal's plugin. Only the terminal knows which conversation is on the screen.

const LOOK_MS = 200;
const RENEW_MS = LEASE_MS / 2;
/** The pause after a failed call: the server is restarting, or has unloaded an idle project. */
const RECALL_MS = 1000;

/** Call `changed` whenever `read` returns something new; returns the function that stops this. */
function follow(read, changed) {
  let last;
  const timer = setInterval(() => {
    try {
      const now = read();
      if (now !== last) changed((last = now));
    } catch {
      // An uncaught error would be drawn over the screen.
    }
  }, LOOK_MS);
  timer.unref?.();
  return () => clearInterval(timer);
}

async function terminal1(api) {
  if (IS_OFF) return;
  const channel = new BroadcastChannel(CHANNEL);
  let id;
  const post = () => channel.postMessage({ id });
  channel.onmessage = ({ data }) => data === null && post();
  channel.unref?.();
  const stop = follow(
    () => (api.route.current.name === "session" ? api.route.current.params.sessionID : undefined),
    (shown) => post((id = shown)),
  );
  api.lifecycle.onDispose(() => {
    stop();
    channel.close();
  });
}

/** Keep calls of `show` open until the returned function is called. */
function announce(ctx, { id, directory }, replaces) {
  const controller = new AbortController();
  const { signal } = controller;
  let timer;
  const schedule = (ms) => {
    clearTimeout(timer);
    if (!signal.aborted) (timer = setTimeout(call, ms)).unref?.();
  };
  async function call() {
    schedule(RENEW_MS);
    try {
      await ctx.client.rpc(RPC).show({ id, replaces }, { signal, location: { directory } });
    } catch {
      schedule(RECALL_MS);
    }
  }
  call();
  return () => {
    controller.abort();
    clearTimeout(timer);
  };
}

function terminal2(ctx) {
  if (IS_OFF) return;
  const screen = new OpencodeScreen();
  let withdraw;
  const stop = follow(
    () => {
      const { type, sessionID } = ctx.ui.router.current();
      const root = type === "session" ? ctx.data.session.get(ctx.data.session.root(sessionID)) : undefined;
      return root && JSON.stringify({ id: root.id, directory: root.location.directory, created: root.time?.created });
    },
    (shown) => {
      withdraw?.();
      const root = shown && JSON.parse(shown);
      const replaces = screen.show(root?.id, root?.created);
      withdraw = root && announce(ctx, root, replaces);
    },
  );
  return () => {
    stop();
    withdraw?.();
  };
}

export default { id: "sotbus.terminal", tui: terminal1, setup: terminal2 };
