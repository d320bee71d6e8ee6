// Sends requests for keys. The monitor forwards them to a node with the user's token.

import { h } from "./dom.js";
import { plain } from "./plain_text.js";

/**
 * The consistency of reads. The page sets `hasLeader`. `staleNode` is the node whose own copy answered the latest read,
 * or null if that read was linearizable or no node could serve it, and `onChange` is called after it has been set.
 */
export const reads = { hasLeader: true, staleNode: null, onChange: () => {} };

export class Refusal extends Error {
  constructor(status, message, node = null) {
    super(message);
    this.node = node;
    this.status = status;
  }

  /** Whether nothing can be read now, as opposed to a problem with this one request. */
  get isOutage() {
    return this.status === 0 || this.status === 503;
  }
}

/** Send a request and return the response. Throws a Refusal with the node's or the monitor's error message. */
export async function ask(path, parameters, options = {}) {
  let answer;
  try {
    answer = await fetch(`${path}?${new URLSearchParams(parameters)}`, options);
  } catch {
    throw new Refusal(0, "The monitor is not responding.");
  }
  if (answer.ok) return answer;
  const problem = await answer.json().catch(() => null);
  throw new Refusal(answer.status, problem?.detail ?? `The request failed with HTTP status ${answer.status}.`, answer.headers.get("vaultdb-node"));
}

export const askJson = async (path, parameters) => (await ask(path, parameters)).json();

/** Read like `ask`, but from a node's own copy if the cluster cannot serve a linearizable read. */
export async function read(path, parameters) {
  if ("cursor" in parameters) return ask(path, parameters); // the cursor has the consistency of its first page
  if (reads.hasLeader) {
    try {
      return await readAt("linearizable", path, parameters);
    } catch (refusal) {
      if (refusal.status !== 503) throw refusal;
    }
  }
  return readAt("stale", path, parameters);
}

async function readAt(consistency, path, parameters) {
  const note = (node) => {
    reads.staleNode = consistency === "stale" ? node : null;
    reads.onChange();
  };
  try {
    const answer = await ask(path, { ...parameters, consistency });
    note(answer.headers.get("vaultdb-node"));
    return answer;
  } catch (refusal) {
    if (refusal.status === 404) note(refusal.node);
    else if (refusal.isOutage && consistency === "stale") note(null);
    throw refusal;
  }
}

export const readJson = async (path, parameters) => (await read(path, parameters)).json();

/** Return an element with the message of a Refusal, which may contain a key. Backticks enclose code, except in a missing key. */
export function explain({ status, message }) {
  const parts = status === 404 ? [message] : message.split(/`([^`]+)`/);
  return h("span", {}, ...parts.map((part, index) => (index % 2 ? h("code", {}, plain(part)) : plain(part, " "))));
}

export const fault = (refusal) => h("p", { "data-fault": true }, explain(refusal));

export const isRevision = (at) => /^\d+$/.test(at);

/** Return the parameters that select the state `at`, which is a revision, a time, or empty for the current state. */
export const momentOf = (at, revisionName = "revision") => (at ? { [isRevision(at) ? revisionName : "at"]: at } : {});

/** Return the URL of a state of the key browser. */
export function addressOf(place) {
  const named = Object.entries(place).filter(([, value]) => value);
  return named.length ? `#/keys?${new URLSearchParams(named)}` : "#/keys";
}

/** Return the scan parameters for the keys with `prefix`, starting at `start` or ending before `end`. */
export function rangeOf(prefix, { start = "", end = "" } = {}) {
  if (!start && !end) return { prefix };
  const bounds = { start: start || prefix, end: end || behind(prefix) };
  return Object.fromEntries(Object.entries(bounds).filter(([, bound]) => bound));
}

/** Return the first string, in UTF-8 order, after all that begin with `prefix`, or "" if there is none. */
function behind(prefix) {
  const points = Array.from(prefix, (character) => character.codePointAt(0));
  while (points.length) {
    const last = points.pop();
    if (last < 0x10ffff) return String.fromCodePoint(...points, last === 0xd7ff ? 0xe000 : last + 1);
  }
  return "";
}
