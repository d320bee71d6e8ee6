// The connection to the monitor. It uses the event stream, falls back to polling, and detects when the monitor is unreachable.

const STREAM_GRACE_MS = 3000; // a stream is abandoned if it is silent for this long, or for three polls if that is longer
const STREAM_RETRY_MS = 10000;
const LOST_AFTER_MS = 3000;
const FETCH_TIMEOUT_MS = 2000;

export class MonitorLink {
  #onReport;
  #onLocked;
  #position = ""; // the latest report received, as "incarnation.version"
  #pollMs = 1000;
  #stream = null;
  #streamOpenedAt = 0;
  #heardAt = performance.now();
  #fetchedAt = 0;
  #fetching = false;
  #mode = "connecting";

  /** `onLocked` is called whenever the monitor requires a login. */
  constructor(onReport, onLocked) {
    this.#onReport = onReport;
    this.#onLocked = onLocked;
  }

  start() {
    this.#open();
    setInterval(() => this.#watch(), 250);
  }

  /** Reconnect after a login. */
  reopen() {
    this.#open();
  }

  /** The milliseconds since the last report from the monitor. */
  get silentMs() {
    return performance.now() - this.#heardAt;
  }

  /** The connection state: connecting, live, polling or lost. */
  get state() {
    return this.silentMs > Math.max(LOST_AFTER_MS, 3 * this.#pollMs) ? "lost" : this.#mode;
  }

  #url(path) {
    return this.#position ? `${path}?since=${encodeURIComponent(this.#position)}` : path;
  }

  #open() {
    this.#stream?.close();
    this.#streamOpenedAt = performance.now();
    this.#stream = new EventSource(this.#url("api/stream"));
    this.#stream.onmessage = (message) => this.#deliver(JSON.parse(message.data), "live");
  }

  #watch() {
    const now = performance.now();
    const quiet = Math.max(STREAM_GRACE_MS, 3 * this.#pollMs);
    const streaming = this.#stream && this.#stream.readyState !== EventSource.CLOSED;
    if (streaming && now - Math.max(this.#streamOpenedAt, this.#mode === "live" ? this.#heardAt : 0) < quiet) return;
    if (this.#stream) {
      this.#stream.close();
      this.#stream = null;
    }
    if (!this.#fetching && now - this.#fetchedAt >= this.#pollMs) this.#fetch();
  }

  async #fetch() {
    this.#fetching = true;
    this.#fetchedAt = performance.now();
    try {
      const answer = await fetch(this.#url("api/state"), { signal: AbortSignal.timeout(FETCH_TIMEOUT_MS) });
      if (answer.status === 401 && !this.#stream) { // if there is a stream, the user has logged in meanwhile
        this.#heardAt = performance.now();
        this.#onLocked();
      }
      if (!answer.ok) return;
      this.#deliver(await answer.json(), "polling");
      if (performance.now() - this.#streamOpenedAt > STREAM_RETRY_MS) this.#open();
    } catch {
      // The monitor is unreachable. `state` shows that, and the next check retries.
    } finally {
      this.#fetching = false;
    }
  }

  #deliver(report, mode) {
    this.#heardAt = performance.now();
    this.#mode = mode;
    this.#pollMs = report.poll_ms;
    this.#position = `${report.incarnation}.${report.version}`;
    this.#onReport(report);
  }
}
