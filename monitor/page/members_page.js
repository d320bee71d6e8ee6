// The page of all nodes: the members with their addresses, sizes and silences, and the state of the backups.
// New writes count towards a node's size once they are flushed, usually within 10 s.

import { h, text } from "./dom.js";
import { bytes, duration, NONE, utc } from "./format.js";
import { plain } from "./plain_text.js";
import { silenceButton } from "./silence.js";
import { badgeOf, pageOf } from "./state.js";
import { panel, Table } from "./table.js";

const size = (name, read) => [name, (node) => bytes(node.status && node.contact !== "down" ? read(node.status) : null), "number"];

export class MembersPage {
  #silences = [];
  #summary = h("p", { class: "note" });
  #members = new Table("Members", [
    ["Node", (node) => h("a", { href: pageOf(node.name) }, node.name)],
    ["State", (node) => h("span", { class: "badge", "data-kind": badgeOf(node)[1] }, badgeOf(node)[0])],
    ["Membership", (node) => (node.spare ? "spare" : node.member_role ?? NONE) + (node.site ? ` at ${node.site}` : "")],
    ["HTTP address", (node) => node.http_address],
    ["Release", (node) => node.status?.version ?? NONE],
    size("Data size", (status) => status.data_bytes),
    size("Log size", (status) => status.log_bytes),
    size("Disk free", (status) => status.disk.free_bytes),
    ["Alerts", (node) => silenceButton(node.name, this.#silences), "action"],
  ]);
  #backups = new Table("Backups", [["What", (row) => row[0]], ["When", (row) => row[1]], ["Details", (row) => plain(row[2] ?? ""), "name"]]);

  constructor(root) {
    root.replaceChildren(
      h("section", { class: "panel page-head", "aria-label": "Nodes" }, h("h1", {}, "Nodes"), this.#summary),
      panel("Members", "", this.#members.root),
      panel("Backups", "", this.#backups.root),
    );
  }

  update(report, sinceMs) {
    this.#silences = report.silences;
    text(this.#summary, `A write needs ${report.cluster.quorum} ${report.cluster.quorum === 1 ? "voter" : "voters"}. Select a node to see its charts.`);
    this.#members.update(report.nodes);
    const empty = report.cluster.leader
      ? "No node reports a backup or an archive. Set `backup.target_dir` to have backups shown here."
      : "The state of the backups is unknown. Run `vaultdb archive list` to see what can be restored.";
    this.#backups.update(backupRows(report, report.at_ms + sinceMs), empty);
  }
}

/** Return the rows about backups and the archive, as [what, when, details]. */
function backupRows({ backup, archive }, nowMs) {
  const ago = (ms) => (ms ? h("time", { title: utc(ms) }, `${duration(nowMs - ms)} ago`) : "none yet");
  const reported = (ms) => (archive.owner ? ago(ms) : "unknown"); // only the archiver's report has these times
  return [
    backup && ["Newest verified backup", ago(backup.created_ms), [`in ${backup.directory}`, backup.fault].filter(Boolean).join(": ")],
    archive?.restorable_ms && ["Last restorable time", ago(archive.restorable_ms), utc(archive.restorable_ms)],
    archive && ["Archive lag", duration(archive.lag_ms), archive.owner ? `archived by ${archive.owner}` : "no archiver has reported"],
    archive && ["Last base backup in the archive", reported(archive.base_ms), archive.timeline && `timeline ${archive.timeline}`],
    archive && ["Last check of the archive", reported(archive.check_ms)],
    archive?.gap_ms && ["Last gap in the archive", ago(archive.gap_ms)],
  ].filter(Boolean);
}
