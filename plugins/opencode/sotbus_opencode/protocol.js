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
    show: {
      input: { type: "object", properties: { id: { type: "string" }, replaces: { type: "string" } }, required: ["id"] },
      output: {},
    },
  },
  events: {},
};
const LEASE_MS = 30_000;

const IS_OFF = process.env.SOT_COMM_HOOKS === "off";

/**
 * The succession of conversations on one terminal's screen. `/new` leads to the start screen, where the next prompt
 * creates a conversation. One that is older than that was opened from the list, and replaces none.
 */
class OpencodeScreen {
  #last = "";
  #leftAt = Infinity;

  /** Note that a conversation is shown, or without an `id` the start screen. Returns the ID that it replaces, or "". */
  show(id, createdAt) {
    if (!id) {
      this.#leftAt = Math.min(this.#leftAt, Date.now());
      return "";
    }
    const replaced = createdAt >= this.#leftAt ? this.#last : "";
    [this.#last, this.#leftAt] = [id, Infinity];
    return replaced;
  }
}
