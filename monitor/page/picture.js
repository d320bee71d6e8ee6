// The cluster diagram: the leader on the left, and a line to each other node, labelled with the link's measurements.
// Without a leader, a node that answers takes its place, so that the diagram keeps its shape and shows who is connected.

import { h, s, set, text } from "./dom.js";
import { decimal, integer, milliseconds } from "./format.js";
import { badgeOf, LAG_NOTABLE, pageOf } from "./state.js";

const ROW = 56;
const BOX = { height: 42, widthMax: 168, share: 0.3 };
const BOW = 44; // how far the arcs between followers bulge out

export class Picture {
  #frame = h("div", { class: "picture-frame" });
  #wires = s("g");
  #noLeader = s("text", { class: "no-leader", x: 2 }, "no leader");
  #root = s("svg", { role: "group" }, this.#wires, this.#noLeader);
  #members = new Map(); // node elements are reused across updates, so that no click is lost
  #nodes = [];
  #hub = null; // the name of the node on the left
  #width = 0;

  constructor(panel) {
    this.#frame.append(this.#root);
    panel.append(this.#frame);
    new ResizeObserver(([entry]) => {
      this.#width = Math.round(entry.contentRect.width);
      this.#draw();
    }).observe(this.#frame);
  }

  update(nodes) {
    this.#nodes = nodes;
    this.#draw();
  }

  #draw() {
    if (this.#width < 80 || !this.#nodes.length) return;
    const leader = this.#nodes.find((node) => node.leads) ?? null;
    const candidates = [...this.#nodes.filter((node) => node.name === this.#hub), ...this.#nodes];
    const hub = leader ?? candidates.find((node) => node.contact === "up") ?? candidates[0];
    this.#hub = hub.name;
    const others = this.#nodes.filter((node) => node !== hub);
    const troubled = pairs(others).filter(([one, other]) => ["bad", "cut"].includes(stateOf(linkOf(one, other))));
    const box = Math.min(BOX.widthMax, BOX.share * this.#width);
    const right = this.#width - box - (troubled.length ? BOW : 1);
    const height = ROW * Math.max(leader ? 1 : 2, others.length);
    const y = (index) => ROW * (index + 0.5);
    set(this.#root, { width: this.#width, height, viewBox: `0 0 ${this.#width} ${height}`, "aria-label": describe(leader, leader ? others : this.#nodes) });
    this.#wires.replaceChildren(
      ...others.map((node, index) => drawLink(hub, node, { x: box, y: height / 2 }, { x: right, y: y(index) })),
      ...troubled.map(([one, other]) => drawBow(one, other, right + box, y(others.indexOf(one)), y(others.indexOf(other)))),
    );
    set(this.#noLeader, { y: height / 2 - BOX.height / 2 - 10, display: leader ? "none" : null });
    this.#place(hub, 1, height / 2, box);
    others.forEach((node, index) => this.#place(node, right, y(index), box));
    for (const [name, member] of this.#members) {
      if (this.#nodes.some((node) => node.name === name)) continue;
      member.remove();
      this.#members.delete(name);
    }
  }

  #place(node, x, middle, width) {
    const member = this.#members.get(node.name) ?? s("a", { class: "member", href: pageOf(node.name), "data-member": node.name },
      s("rect", { height: BOX.height, rx: 9 }), s("text", { class: "member-name" }), s("text", { class: "member-state" }));
    if (!this.#members.has(node.name)) this.#root.append(member);
    this.#members.set(node.name, member);
    const [badge, kind] = badgeOf(node);
    const [box, name, state] = member.children;
    const top = middle - BOX.height / 2;
    set(member, { "data-kind": kind });
    set(box, { x, y: top, width: width - 1 });
    set(name, { x: x + 11, y: top + 18 });
    set(state, { x: x + 11, y: top + 33 });
    text(name, shorten(node.name, width));
    text(state, badge);
  }
}

/** Draw the link from the node on the left to another: a curve, then a straight part with labels above and below it. */
function drawLink(hub, node, from, to) {
  const link = linkOf(hub, node);
  const bend = from.x + 0.25 * (to.x - from.x);
  const half = (from.x + bend) / 2;
  const words = wordsOf(link, node);
  if (to.x - bend < 220 && words[2]) words.splice(link?.is_bad ? 2 : 1, 1); // only two labels fit, so drop the loss or the lag
  const label = (y, ...parts) => s("text", { x: (bend + to.x) / 2, y, "text-anchor": "middle" }, parts.filter(Boolean).join(" · "));
  return s("g", { class: "wire", "data-state": stateOf(link) },
    s("path", { d: `M${from.x} ${from.y}C${half} ${from.y} ${half} ${to.y} ${bend} ${to.y}H${to.x}` }),
    label(to.y - 6, words[0]),
    label(to.y + 15, ...words.slice(1)));
}

/** Return the labels for round-trip time, loss and lag. A label is empty if its value is unknown or insignificant. */
function wordsOf(link, node) {
  const lag = node.lag >= LAG_NOTABLE ? `${integer(node.lag)} behind` : "";
  if (stateOf(link) === "cut") return ["not connected", "", lag];
  if (!link || link.round_trip_ms === null) return ["", "", lag];
  return [milliseconds(link.round_trip_ms), `${decimal(link.lost_percent)} % lost`, lag];
}

/** Draw the arc between two followers. It is only shown when their link has a problem. */
function drawBow(one, other, x, from, to) {
  const link = linkOf(one, other);
  return s("g", { class: "wire", "data-state": stateOf(link) },
    s("title", {}, `${one.name} – ${other.name}: ${wordsOf(link, { lag: null }).filter(Boolean).join(", ")}`),
    s("path", { d: `M${x} ${from}C${x + BOW} ${from} ${x + BOW} ${to} ${x} ${to}` }));
}

/** Return the link between two nodes, using the worse of their two reports. A node that does not answer reports nothing. */
function linkOf(one, other) {
  const reports = [[one, other], [other, one]]
    .filter(([teller]) => teller.contact !== "down")
    .map(([teller, peer]) => teller.status?.links.find((link) => link.to === peer.name))
    .filter(Boolean);
  return reports.find((link) => !link.connected) ?? reports.find((link) => link.is_bad) ?? reports[0] ?? null;
}

function stateOf(link) {
  if (!link) return "unknown";
  if (!link.connected) return "cut";
  return link.is_bad ? "bad" : "good";
}

/** Return all pairs of nodes that answer. The links of a node that is down are not worth drawing. */
function pairs(nodes) {
  const alive = nodes.filter((node) => node.contact === "up" && node.status?.links.length);
  return alive.flatMap((one, index) => alive.slice(index + 1).map((other) => [one, other]));
}

const shorten = (name, width) => (name.length > width / 8 ? `${name.slice(0, Math.floor(width / 8) - 1)}…` : name);

function describe(leader, others) {
  return `${leader ? `${leader.name} leads` : "There is no leader"}; ${others.map((node) => `${node.name}: ${badgeOf(node)[0].replace(/^\W+/, "")}`).join(", ")}`;
}
