// The load charts. They share one cursor, so that the same moment can be compared across them.

import { LineChart } from "./chart.js";
import { h } from "./dom.js";
import { bytes, compact, milliseconds, percent } from "./format.js";
import { LAG_NOTABLE } from "./state.js";

// The positions in a sample, see monitor/report.py.
const [WRITES, READS, LAG, WRITE_MS, READ_MS, FAILURES, NODE_WRITE_MS, NODE_READ_MS, CPU, MEMORY, DATA, KEYS] = [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12];
const STAGES = ["p99 queued", "p99 leader’s disk", "p99 majority", "p99 applied"]; // in the order of STAGES in monitor/load.py

const byNode = (place, name, of) => ({ main: { name, of: (sample) => of(sample[place]) }, parts: (sample) => sample[place], format: compact });
const latency = (place, names) => ({
  main: { name: "p99", of: (sample) => sample[place][1] },
  parts: (sample) => sample[place].toSpliced(1, 1),
  names: ["p50", ...names],
  format: milliseconds,
});

export const CLUSTER_CHARTS = [
  {
    id: "chart-writes", title: "Writes per second", ...byNode(WRITES, "total", sum),
    names: (nodes) => [...nodes, "keys changed"],
    parts: (sample) => [...sample[WRITES], median(sample[KEYS])], // all nodes change the same keys, but one may be catching up
  },
  { id: "chart-write-latency", title: "Write latency", ...latency(WRITE_MS, STAGES) },
  { id: "chart-failures", title: "Failures per second", ...byNode(FAILURES, "total", sum), names: ["errors", "refusals"] },
  { id: "chart-reads", title: "Reads per second", ...byNode(READS, "total", sum) },
  { id: "chart-read-latency", title: "Read latency", ...latency(READ_MS, []) },
  { id: "chart-lag", title: "Replication lag in entries", ...byNode(LAG, "max", most), scaleMin: LAG_NOTABLE },
];

/** Return the charts of one node. `column` returns its position among the nodes of a sample. */
export function nodeCharts(column) {
  const at = (place) => (sample) => sample[place][column()] ?? null;
  const chart = (id, title, format, scaleMin, [name, place], ...thin) => ({
    id: `node-chart-${id}`,
    title,
    format,
    scaleMin,
    main: { name, of: at(place) },
    names: thin.map(([line]) => line),
    parts: (sample) => thin.map(([, line]) => at(line)(sample)),
  });
  return [
    chart("requests", "Requests per second", compact, 1, ["writes", WRITES], ["reads", READS]),
    chart("latency", "Latency", milliseconds, 1, ["write p99", NODE_WRITE_MS], ["read p99", NODE_READ_MS]),
    chart("lag", "Replication lag in entries", compact, LAG_NOTABLE, ["lag", LAG]),
    chart("cpu", "CPU", percent, 100, ["of one core", CPU]),
    chart("memory", "Memory", bytes, 1e6, ["all processes", MEMORY]),
    chart("data", "Data size", bytes, 1e6, ["database", DATA]),
  ];
}

export class Charts {
  #charts;

  /** Add a panel to `root` for each of `charts`. */
  constructor(root, charts) {
    const onCursor = (ms) => this.#charts.forEach((chart) => chart.showCursor(ms));
    this.#charts = charts.map(({ id, title, ...options }) => {
      const panel = h("section", { class: "panel chart", id, "aria-label": title }, h("div", { class: "panel-head" }, h("h3", {}, title)));
      root.append(panel);
      return new LineChart(panel, { ...options, onCursor });
    });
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

function median(values) {
  const known = values.filter((value) => value !== null).sort((a, b) => a - b);
  return known[Math.floor(known.length / 2)] ?? null;
}

function most(values) {
  const known = values.filter((value) => value !== null);
  return known.length ? Math.max(...known) : null;
}
