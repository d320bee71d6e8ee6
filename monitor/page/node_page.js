// The page of one node: its findings, its charts, its machine, its links, its processes, their event loops and its events.

import { Charts, nodeCharts } from "./charts.js";
import { h, message, set, text } from "./dom.js";
import { EventList } from "./events.js";
import { FindingList } from "./findings.js";
import { bytes, dayAndTime, decimal, duration, integer, keys, milliseconds, NONE, percent } from "./format.js";
import { silenceButton } from "./silence.js";
import { badgeOf, conditionOf } from "./state.js";
import { panel, show, Table } from "./table.js";

const DAY_MS = 86400000;

/** The rows about a node: [label, (node, cluster, nowMs) → text, (node) → whether to highlight it as a problem] */
const FACTS = {
  Machine: [
    ["Disk sync", ({ disk }) => milliseconds(disk.sync_ms), ({ disk }) => disk.is_slow],
    ["Disk free", ({ disk }) => `${bytes(disk.free_bytes)}${disk.is_full ? ", which is too little for writes" : ""}`, ({ disk }) => disk.is_full],
    ["Disk full in", ({ disk }) => (disk.full_in_s === null ? "not filling" : `about${"\u00a0"}${duration(1000 * disk.full_in_s)}`)],
    ["Clock", ({ clock_ahead_ms: ms }) => clock(ms), ({ clock_ahead_ms: ms }) => Math.abs(ms) > 5000],
    ["Certificate", certificate, (status) => status.certificate_fault !== null],
    ["Starts in the last hour", (status) => `${integer(status.starts_last_hour)}${status.last_end ? `; last exit: ${status.last_end}` : ""}`],
  ],
  Data: [
    ["Keys", keys],
    ["Data size", (status) => bytes(status.data_bytes)],
    ["Log size", (status) => bytes(status.log_bytes)],
    ["Revision", (status) => integer(status.revision)],
    ["Term", (status) => integer(status.term)],
    ["Commit index", (status) => integer(status.commit_index)],
    ["Applied index", (status) => integer(status.applied_index)],
    ["Cache hits", (status) => percent(hitShare(status))],
    ["Read lease", ({ holds_lease: held }) => (held === null ? NONE : held ? "held" : "not held")],
    ["Linearizable reads answered locally", (status) => percent(status.local_reads_percent)],
    ["Write pauses for read leases", (status) => integer(status.lease_waits)],
    ["HTTP connections", (status) => integer(status.connections)],
    ["Release", (status) => status.version ?? NONE],
  ],
};
const LINKS = [
  ["To", (link) => link.to],
  ["Connection", (link) => (link.connected ? "connected" : "✕ not connected")],
  ["Round trip", (link) => (link.connected ? milliseconds(link.round_trip_ms) : NONE)],
  ["Packet loss", (link) => (link.connected ? percent(link.lost_percent) : NONE)],
];
const PROCESSES = [
  ["Process", (process) => process.name],
  ["State", (process) => process.state ?? NONE],
  ["PID", (process) => String(process.pid ?? NONE)],
  ["Uptime", (process) => (process.uptime_s === null ? NONE : duration(1000 * process.uptime_s))],
  ["CPU", (process) => percent(process.cpu_percent)],
  ["Memory", (process) => bytes(process.memory_bytes)],
  ["Restarts", (process) => integer(process.restarts)],
  ["Last exit", (process) => process.last_exit ?? NONE],
];
const LOOPS = [
  ["Process", (loop) => loop.process],
  ["Iteration p99", (loop) => milliseconds(loop.p99_ms)],
  ["Iteration p99.9", (loop) => milliseconds(loop.p999_ms)],
  ["Stalls over 25 ms", (loop) => integer(loop.stalls)],
  ["Last stall", ({ last_stall: stall }) => (stall ? dayAndTime(stall.time_ms) : NONE)],
  ["Duration", ({ last_stall: stall }) => (stall ? `${milliseconds(stall.duration_ms)} (CPU ${milliseconds(stall.cpu_ms)})` : NONE)],
  ["Activity", ({ last_stall: stall }) => stall?.activity ?? NONE],
];

export class NodePage {
  #root;
  #name = null;
  #parts = null;
  #eventsShown = -1;
  #column = -1; // the node's position in the samples

  constructor(root) {
    this.#root = root;
  }

  /** Make this the page of the node `name`, and return the heading of its charts. */
  turn(name) {
    if (name !== this.#name) {
      this.#name = name;
      this.#parts = makePage(name, () => this.#column);
      this.#eventsShown = -1;
      this.#root.replaceChildren(...this.#parts.sections);
    }
    return this.#parts.chartPanels.firstChild;
  }

  showCharts(data) {
    this.#column = data.names.indexOf(this.#name);
    this.#parts.charts.update(data);
  }

  /** Show the latest `report`, which arrived `sinceMs` ago. `events` are all known events. */
  update(report, events, sinceMs) {
    const [name, parts] = [this.#name, this.#parts];
    const node = report.nodes.find((one) => one.name === name);
    const nowMs = report.at_ms + sinceMs;
    const mine = events.filter((event) => event.node === name);
    const newest = mine.at(-1)?.number ?? 0;
    if (newest !== this.#eventsShown) parts.events.update(mine, true);
    this.#eventsShown = newest;
    parts.findings.update(report.findings.filter((finding) => finding.node === name), nowMs);
    parts.facts.hidden = parts.chartPanels.hidden = !node;
    message(parts.condition, node ? conditionOf(node, sinceMs, report.poll_ms) : "The cluster has no node of this name.");
    if (!node) return;
    const [badge, kind] = badgeOf(node);
    text(parts.badge, badge);
    set(parts.badge, { "data-kind": kind });
    set(parts.link, { href: node.status_url });
    text(parts.link, `Full status of ${node.name} as JSON`);
    text(parts.address, node.http_address);
    show(parts.action, silenceButton(name, report.silences));
    set(parts.facts, { "data-contact": node.contact });
    for (const [value, read, isNotable] of parts.values) {
      message(value, node.status ? read(node.status, report.cluster, nowMs) : NONE);
      set(value, { "data-notable": Boolean(node.status && isNotable?.(node.status)) });
    }
    const unknown = node.contact === "down" ? `Unknown: ${node.reason}.` : "The node has not reported any.";
    parts.links.update(node.contact === "down" ? [] : (node.status?.links ?? []), unknown);
    parts.processes.update(node.status?.processes ?? [], unknown);
    parts.loops.update(node.contact === "down" ? [] : (node.status?.loops ?? []), unknown);
  }
}

function makePage(name, column) {
  const [badge, condition, address, action] = ["badge", "condition", "note", "action"].map((kind) => h("span", { class: kind }));
  const link = h("a");
  const head = h("section", { class: "panel node-head", "aria-label": name },
    h("p", {}, h("a", { href: "#/nodes" }, "← Nodes")), h("h1", { tabindex: "-1" }, name), badge, condition, address, action);
  const found = panel("Findings", "findings", h("ul", { class: "finding-list" }));
  const values = [];
  const lists = Object.entries(FACTS).map(([title, facts]) => panel(title, "fact-panel", h("dl", { class: "facts" }, ...facts.map(([term, read, isNotable]) => {
    const value = h("dd");
    values.push([value, read, isNotable]);
    return h("div", {}, h("dt", {}, term), value);
  }))));
  const [links, processes, loops] = [new Table("Links", LINKS), new Table("Processes", PROCESSES), new Table("Event loops", LOOPS)];
  const chartPanels = h("div", { class: "charts" }, h("div", { class: "panel-head" }, h("h2", {}, "Charts")));
  const list = h("ol", { class: "event-list", tabindex: "0", "aria-label": `Events of ${name}` });
  const none = h("p", { class: "empty" }, "Nothing has happened to this node in the last week.");
  const facts = h("div", { class: "node-facts" }, ...lists, panel("Links", "table-panel", links.root), panel("Processes", "table-panel", processes.root),
    panel("Event loops", "table-panel", loops.root), h("p", {}, link));
  return {
    sections: [head, found, chartPanels, facts, panel("Events", "events", list, none)],
    badge, condition, address, action, link, facts, values, links, processes, loops, chartPanels,
    charts: new Charts(chartPanels, nodeCharts(column)),
    findings: new FindingList(found, found.querySelector("ul")),
    events: new EventList(list, none),
  };
}

function clock(aheadMs) {
  if (Math.abs(aheadMs) < 1000) return "agrees with the monitor’s";
  return `${decimal(Math.abs(aheadMs) / 1000)} s ${aheadMs > 0 ? "ahead of" : "behind"} the monitor’s`;
}

function certificate(status, cluster, nowMs) {
  if (status.certificate_fault) return `not accepted: ${status.certificate_fault}`;
  if (status.certificate_ends_ms === null) return cluster.has_tls ? NONE : "none, as the cluster does not use TLS";
  const days = Math.floor((status.certificate_ends_ms - nowMs) / DAY_MS);
  return `valid until ${dayAndTime(status.certificate_ends_ms)}, for ${integer(days)} days`;
}

function hitShare(status) {
  const reads = (status.cache_hits ?? 0) + (status.cache_misses ?? 0);
  return reads ? (100 * status.cache_hits) / reads : null;
}
