// The page's entry point. It keeps the monitor's reports, and shows the overview, the keys (at #/keys), the load
// (#/load), all nodes (#/nodes) or one node (#/node/NAME).
// All data is inserted as text (see dom.js), never as markup.

import { Charts, CLUSTER_CHARTS, sum } from "./charts.js";
import { byId, message, set, text } from "./dom.js";
import { EventList, EVENTS_MAX } from "./events.js";
import { FindingList } from "./findings.js";
import { clockTime, duration, integer, keys, milliseconds, perSecond, utc } from "./format.js";
import { startKeyboard } from "./keyboard.js";
import { reads } from "./key_requests.js";
import { KeysPage } from "./keys_page.js";
import { MonitorLink } from "./link.js";
import { LoadPage } from "./load_page.js";
import { showLogin, showUser, startLogin } from "./login.js";
import { MembersPage } from "./members_page.js";
import { NodePage } from "./node_page.js";
import { NodeTable } from "./nodes.js";
import { Past } from "./past.js";
import { Picture } from "./picture.js";
import { remembered } from "./remembered.js";
import { startSilences } from "./silence.js";

const CONDITION_SIGNS = { serving: "✓", impaired: "▲", no_leader: "✕", no_quorum: "✕", split: "✕", starting: "…", unknown: "…" };

const store = { report: null, incarnation: "", samples: [], events: [] };
const windowMinutes = remembered("vaultdb-window", ["5", "15", "60", "1440", "10080"]);
const windowChoice = byId("window"); // it moves to the charts that are shown
let view = "cluster";

const link = new MonitorLink(receive, showLogin);
const findings = new FindingList(byId("findings"), byId("finding-list"));
const events = new EventList(byId("events"), byId("events-empty"), byId("events-count"));
const picture = new Picture(byId("picture"));
const charts = new Charts(byId("charts"), CLUSTER_CHARTS);
const past = new Past(showCharts);
const table = new NodeTable(byId("nodes"));
const nodePage = new NodePage(byId("node-view"));
const keysPage = new KeysPage(byId("keys-view"));
const loadPage = new LoadPage(byId("load-view"));
const membersPage = new MembersPage(byId("nodes-view"));

function receive(report) {
  const fresh = report.full || report.incarnation !== store.incarnation;
  const oldest = report.at_ms - report.history_ms;
  store.report = report;
  store.incarnation = report.incarnation;
  showUser(report.has_login);
  message(byId("exposure"), report.exposure ?? "");
  byId("exposure").hidden = !report.exposure;
  text(byId("silences"), report.silences.map((silence) => silence.sentence).join(". "));
  byId("silences").hidden = !report.silences.length;
  text(byId("availability"), report.availability.sentence);
  showArchive(report);
  reads.hasLeader = !["no_leader", "no_quorum"].includes(report.cluster.condition);
  store.samples = (fresh ? report.samples : store.samples.concat(report.samples)).filter((sample) => sample[0] >= oldest);
  store.events = (fresh ? report.events : store.events.concat(report.events)).slice(-EVENTS_MAX);
  events.update(report.events, fresh);
  if (!fresh && report.events.length) text(byId("announcer"), report.events.map((event) => event.text).join(". "));
  set(byId("docs-link"), { href: (report.nodes.find((node) => node.contact === "up") ?? report.nodes[0]).docs_url });
  picture.update(report.nodes);
  showTiles(report.cluster);
  showCharts();
  showAges();
}

function showArchive({ archive, at_ms: nowMs }) {
  const never = archive?.owner ? "none yet" : "unknown"; // only the archiver's report has these times
  const age = (ms) => (ms ? `${duration(nowMs - ms)} ago` : never);
  byId("archive").hidden = !archive;
  if (archive) text(byId("archive"), `Archive lag: ${duration(archive.lag_ms)} · last base: ${age(archive.base_ms)} · last check: ${age(archive.check_ms)}. ${restorable(archive)}`);
}

function restorable(archive) {
  return archive?.restorable_ms ? `The archive can be restored up to ${utc(archive.restorable_ms)}.` : "";
}

/** Show an outage on the pages that do not have the headline. */
function showOutage({ cluster, archive }) {
  const isHidden = view === "cluster" || ["serving", "impaired", "starting"].includes(cluster.condition);
  message(byId("outage"), isHidden ? "" : `${cluster.headline}. ${restorable(archive)}`);
  byId("outage").hidden = isHidden;
}

function showTiles(cluster) {
  const [, , , , writeMs, readMs, failures] = store.samples.at(-1) ?? [0, [], [], [], [], [], []];
  text(byId("cluster-name"), cluster.name);
  text(byId("tile-reads").previousSibling, reads.hasLeader ? "Reads" : "Read attempts"); // the rate includes refused reads
  text(byId("tile-writes"), perSecond(cluster.writes_per_s));
  text(byId("tile-write-latency"), milliseconds(writeMs[1]));
  text(byId("tile-reads"), perSecond(cluster.reads_per_s));
  text(byId("tile-read-latency"), milliseconds(readMs[1]));
  text(byId("tile-failures"), perSecond(sum(failures)));
  text(byId("tile-keys"), keys(cluster));
}

function showCharts() {
  const { report } = store;
  if (!report) return;
  const names = report.nodes.map((node) => node.name);
  const windowMs = 60000 * Number(windowMinutes.value);
  const recent = { samples: store.samples, step_ms: report.poll_ms };
  const { samples, step_ms: pollMs } = windowMs > report.history_ms ? past.last(windowMinutes.value, names) : recent;
  const marks = store.events.filter((event) => event.kind === "leader").map((event) => event.at_ms);
  const data = { samples, names, windowMs, marks, nowMs: report.at_ms, pollMs };
  if (view === "cluster") charts.update(data);
  if (view === "node") nodePage.showCharts(data);
}

/** Update what changes with time between two reports: ages, durations, the clock and the connection state. */
function showAges() {
  const { report } = store;
  const nowMs = Date.now();
  text(byId("clock"), clockTime(nowMs));
  set(byId("clock"), { datetime: new Date(nowMs).toISOString(), title: utc(nowMs) });
  showLink();
  if (!report) return;
  const sinceMs = link.silentMs;
  showHeadline(report.cluster, sinceMs);
  showOutage(report);
  findings.update(report.findings, report.at_ms + sinceMs);
  table.update(report.nodes, sinceMs, report.poll_ms);
  if (view === "nodes") membersPage.update(report, sinceMs);
  if (view === "node") nodePage.update(report, store.events, sinceMs);
  text(byId("foot"), `Updated every ${milliseconds(report.poll_ms)} · last report ${clockTime(report.at_ms)}`);
  set(byId("foot"), { title: utc(report.at_ms) });
}

function showLink() {
  const state = link.state;
  const age = duration(link.silentMs);
  const words = { connecting: "connecting", live: "live", polling: "live, by polling", lost: `lost, ${age} old` };
  const notLive = state === "lost" ? null : { keys: keysPage, load: loadPage }[view]?.notLive;
  set(byId("link"), { "data-state": notLive ? "paused" : state });
  text(byId("link-text"), notLive ?? words[state]);
  set(document.body, { "data-link": state });
  const lost = byId("lost");
  if (state === "lost") {
    text(lost, store.report ? `The connection to the monitor is lost; this data is ${age} old.` : `The monitor has not answered for ${age}.`);
  }
  lost.hidden = state !== "lost";
  text(byId("alarm"), state === "lost" ? "The connection to the monitor is lost." : ""); // announced once, not every second
}

function showHeadline(cluster, sinceMs) {
  const parts = [];
  if (cluster.leader) parts.push(`Leader ${cluster.leader}`);
  else if (cluster.leaderless_ms !== null) parts.push(`no leader for ${duration(cluster.leaderless_ms + sinceMs)}`);
  if (cluster.term !== null) parts.push(`term ${integer(cluster.term)}`);
  const { nodes_up: up, nodes_running: running, nodes_total: total } = cluster;
  const serving = cluster.condition === "unknown" ? "" : `, ${up} serving`; // without a valid token, the monitor cannot tell
  const { voters_running: voting, voters_total: voters } = cluster;
  const learners = total - voters;
  if (learners) parts.push(`${voting} of ${voters} ${voters === 1 ? "voter" : "voters"} running`);
  else parts.push(up === running ? `${up} of ${total} nodes up` : `${running} of ${total} nodes running${serving}`);
  parts.push(`quorum ${cluster.quorum}`);
  if (learners) parts.push(`${running - voting} of ${learners} ${learners === 1 ? "learner" : "learners"} running`);
  if (learners && up !== running && serving) parts.push(`${up} serving`);
  const lost = link.state === "lost";
  set(byId("headline"), { "data-condition": lost ? "unknown" : cluster.condition });
  message(byId("headline-text"), lost ? `Last known: ${cluster.headline}` : cluster.headline);
  text(byId("headline-detail"), parts.join(" · "));
  const verdict = lost ? "… monitor lost" : `${CONDITION_SIGNS[cluster.condition]} ${cluster.headline}`;
  document.title = `${verdict} – ${shownNode() ?? "VaultDB"} ${cluster.name}`;
}

/** Return the name of the node in the URL, or null if the whole cluster is shown. */
function shownNode() {
  const [, name] = location.hash.match(/^#\/node\/(.+)$/) ?? [];
  try {
    return name === undefined ? null : decodeURIComponent(name);
  } catch {
    return name; // the percent-encoding is invalid, so it matches no node
  }
}

function turnPage() {
  const node = shownNode();
  if (node !== null) view = "node";
  else if (keysPage.turn(location.hash)) view = "keys";
  else view = { "#/load": "load", "#/nodes": "nodes" }[location.hash] ?? "cluster";
  for (const one of document.querySelectorAll(".view")) one.hidden = one.id !== `${view}-view`;
  for (const tab of document.querySelectorAll("[data-views]")) set(tab, { "aria-current": tab.dataset.views.split(" ").includes(view) && "page" });
  (node === null ? byId("charts").firstElementChild : nodePage.turn(node)).append(windowChoice);
  if (view === "load") loadPage.load();
  showCharts();
  showAges();
}

function chooseWindow(minutes) {
  windowMinutes.value = minutes;
  for (const input of windowChoice.elements) input.checked = input.value === windowMinutes.value;
  showCharts();
}

/** Wrap a shortcut's action so that it switches to the cluster page first. */
const onCluster = (action) => () => {
  if (byId("cluster-view").hidden) location.hash = "#/";
  turnPage();
  action();
};

addEventListener("hashchange", () => {
  const before = document.activeElement;
  turnPage();
  const focused = document.activeElement;
  if (focused === before || !byId("main").contains(focused)) scrollTo(0, 0); // a page that moves the focus also scrolls to it
  if (!byId("main").contains(focused) || !focused.checkVisibility()) byId("main").focus({ preventScroll: true });
});
byId("skip").addEventListener("click", (event) => {
  event.preventDefault(); // keep the URL's fragment, which selects the page
  byId("main").focus();
});
windowChoice.addEventListener("change", (event) => chooseWindow(event.target.value));
startKeyboard({
  w: () => chooseWindow(windowMinutes.next()),
  c: onCluster(() => charts.focus()),
  n: onCluster(() => byId("nodes").focus()),
  e: onCluster(() => byId("events").focus()),
  h: onCluster(() => byId("main").focus()),
  k: () => {
    location.hash = "#/keys";
  },
  l: () => {
    location.hash = "#/load";
  },
});
chooseWindow(windowMinutes.value);
setInterval(showAges, 500);
turnPage();
startSilences();
startLogin(() => {
  link.reopen();
  keysPage.reload();
});
link.start();
