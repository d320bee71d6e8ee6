// Sends requests for keys. The monitor forwards them to a node with the user's token.

export class Refusal extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** Send a request and return the response. Throws a Refusal with the node's or the monitor's error message. */
export async function ask(path, parameters, options = {}) {
  let answer;
  try {
    answer = await fetch(`${path}?${new URLSearchParams(parameters)}`, options);
  } catch {
    throw new Refusal(0, "The monitor does not answer.");
  }
  if (answer.ok) return answer;
  const problem = await answer.json().catch(() => null);
  throw new Refusal(answer.status, problem?.detail ?? `The answer has the HTTP status ${answer.status}.`);
}

export const askJson = async (path, parameters) => (await ask(path, parameters)).json();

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
