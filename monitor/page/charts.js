// The load charts. They share one cursor, so that the same moment can be compared across them.

import { LineChart } from "./chart.js";
import { byId } from "./dom.js";
import { compact, milliseconds } from "./format.js";
import { LAG_NOTABLE } from "./state.js";

const [WRITES, READS, LAG, WRITE_MS, READ_MS, FAILURES] = [1, 2, 3, 4, 5, 6]; // positions in a sample, see monitor/report.py
const STAGES = ["p99 queued", "p99 leader’s disk", "p99 majority", "p99 applied"]; // in the order of STAGES in monitor/load.py

const byNode = (place, name, of) => ({ main: { name, of: (sample) => of(sample[place]) }, parts: (sample) => sample[place], format: compact });
const latency = (place, names) => ({
  main: { name: "p99", of: (sample) => sample[place][1] },
  parts: (sample) => sample[place].toSpliced(1, 1),
  names: ["p50", ...names],
  format: milliseconds,
});

const CHARTS = {
  "chart-writes": byNode(WRITES, "total", sum),
  "chart-write-latency": latency(WRITE_MS, STAGES),
  "chart-failures": { ...byNode(FAILURES, "total", sum), names: ["errors", "refusals"] },
  "chart-reads": byNode(READS, "total", sum),
  "chart-read-latency": latency(READ_MS, []),
  "chart-lag": { ...byNode(LAG, "max", most), scaleMin: LAG_NOTABLE },
};

export class Charts {
  #charts;

  constructor() {
    const onCursor = (ms) => this.#charts.forEach((chart) => chart.showCursor(ms));
    this.#charts = Object.entries(CHARTS).map(([id, options]) => new LineChart(byId(id), { ...options, onCursor }));
  }

  update(data) {
    for (const chart of this.#charts) chart.update(data);
  }

  focus() {
    this.#charts[0].focus();
  }
}

/** Return the sum of the values that are not null, or null if there are none. */
export function sum(values) {
  const known = values.filter((value) => value !== null);
  return known.length ? known.reduce((a, b) => a + b, 0) : null;
}

function most(values) {
  const known = values.filter((value) => value !== null);
  return known.length ? Math.max(...known) : null;
}
