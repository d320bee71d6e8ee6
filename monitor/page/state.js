// Describes a node's state. The table, the diagram and the node page all use these texts.

import { duration } from "./format.js";

/** A healthy follower is a few entries behind whenever writes are in flight. Less lag than this is not emphasised. */
export const LAG_NOTABLE = 100;

export const pageOf = (name) => `#/node/${encodeURIComponent(name)}`;

/** Return [text, kind] for the node's badge. The kind selects the colour. */
export function badgeOf(node) {
  if (node.contact === "down") return node.refuses ? ["▲ no report", "warn"] : ["✕ down", "bad"];
  if (node.contact === "unknown") return ["… connecting", "plain"];
  if (node.leads) return ["★ leader", "leader"];
  if (node.not_ready_reason) return ["▲ not serving", "warn"];
  const role = node.status?.role;
  return role ? [role, role === "follower" || role === "learner" ? "plain" : "warn"] : ["no role", "warn"];
}

/** Describe the node's condition. `sinceMs` is the age of the report, which is added to the ages in it. */
export function conditionOf(node, sinceMs, pollMs) {
  const ageMs = node.age_ms === null ? null : node.age_ms + sinceMs;
  const parts = [];
  if (node.contact === "down") parts.push(`${node.refuses ? "no report" : "down"} for ${duration(node.contact_ms + sinceMs)}`);
  if (ageMs === null && node.contact !== "unknown") parts.push("never answered");
  if (ageMs !== null && (node.contact !== "up" || ageMs > 2500 + pollMs)) parts.push(`data is ${duration(ageMs)} old`);
  if (node.contact === "late") parts.push(node.reason);
  if (node.not_ready_reason) parts.push(`has not served for ${duration(node.not_ready_ms + sinceMs)}: ${node.not_ready_reason}`);
  if (node.contact === "up" && node.status?.degraded.length) parts.push(`degraded: ${node.status.degraded.join(", ")}`);
  return parts.join(" · ");
}
