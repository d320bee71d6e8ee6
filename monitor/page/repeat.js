// Keeps a part of the page up to date while somebody can see it.

const PAUSE_FACTOR = 5; // a slow request is repeated less often, so that the page adds little to a busy cluster's load
const PAUSE_MS_MAX = 5000;

/** Call the async function `action` about every `everyMs`, while `element` is visible. Calls never overlap. */
export async function repeat(element, everyMs, action) {
  for (let pauseMs = everyMs; ;) {
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
    const startedAt = performance.now();
    if (!document.hidden && element.checkVisibility()) await action().catch(reportError);
    pauseMs = Math.max(everyMs, Math.min(PAUSE_MS_MAX, PAUSE_FACTOR * (performance.now() - startedAt)));
  }
}
