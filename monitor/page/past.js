// Fetches chart data that is older than the monitor's reports, when it is first shown and then periodically.

const RENEW_MS = 15000;
const NOTHING = { samples: [], step_ms: 1000 };

export class Past {
  #onAnswer;
  #key = "";
  #askedAt = 0;
  #found = NOTHING;

  constructor(onAnswer) {
    this.#onAnswer = onAnswer;
  }

  /** Return {samples, step_ms} for the last `minutes`, empty until the monitor has answered. Samples have a value for each of `names`. */
  last(minutes, names) {
    const key = `${minutes} ${names.join()}`;
    const now = performance.now();
    if (key !== this.#key) this.#found = NOTHING;
    if (key !== this.#key || now - this.#askedAt > RENEW_MS) {
      this.#key = key;
      this.#askedAt = now;
      this.#ask(minutes, key);
    }
    return this.#found;
  }

  async #ask(minutes, key) {
    try {
      const answer = await fetch(`api/history?minutes=${minutes}`, { signal: AbortSignal.timeout(RENEW_MS) });
      if (!answer.ok) return;
      const found = await answer.json();
      if (key !== this.#key) return;
      this.#found = found;
      this.#onAnswer();
    } catch {
      // The monitor is unreachable. The page shows that, and the request is repeated later.
    }
  }
}
