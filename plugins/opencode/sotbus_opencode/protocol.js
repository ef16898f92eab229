// How a terminal tells the server which conversation it shows. Both installed files start with this.

/** Version 1 runs its server in a thread of the terminal, which posts `{ id }` here; null asks it to do so again. */
const CHANNEL = "sotbus.opencode";

/**
 * Version 2 has a separate server. The terminal keeps a call of `show` open, which ends with its connection even if
 * it is killed. Calls overlap and expire, so that a suspended or unreachable terminal stops counting too.
 */
const RPC = {
  id: "sotbus",
  methods: {
    show: { input: { type: "object", properties: { id: { type: "string" } }, required: ["id"] }, output: {} },
  },
  events: {},
};
const LEASE_MS = 30_000;

const IS_OFF = process.env.SOT_COMM_HOOKS === "off";
