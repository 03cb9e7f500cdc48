// Backups: the newest one's age, each node's fault, and the runs in the store.

import { resources } from "./capacity.js";
import { changeCard } from "./change.js";
import { h, update } from "./dom.js";
import { admin } from "./feeds.js";
import * as format from "./format.js";
import { figure, table, text } from "./table.js";
import { badge, data, empty, notice, panel, tile, tiles } from "./widgets.js";

/** @import {Cluster} from "./cluster.js" */

const state = { refreshes: 0 };

/** @param {BackupRun} run */
function outcome({ error, unreadable_keys }) {
  if (error) return [badge("bad", "damaged"), " ", data(error)];
  return unreadable_keys ? badge("warn", format.plural(unreadable_keys, "unreadable key")) : badge("good", "complete");
}

/** @param {BackupRun[]} runs */
function runTable(runs) {
  if (runs.length === 0) return empty("No backups yet", "The store has no complete run.");
  const newestFirst = runs.toSorted((a, b) => format.compareText(b.run, a.run));
  return table("backups", newestFirst, ({ run }) => ({ key: run }), [
    text("Began", (row) => row.began),
    { title: "State", kind: "wide", cell: outcome },
    text("Consistent", (row) => (row.error ? "" : row.consistent ? "yes" : "no")),
    text("Delta", (row) => (row.error ? "" : row.delta ? "yes" : "no")),
    figure("Took", (row) => row.seconds, format.seconds),
    figure("Keys", (row) => row.keys),
    figure("Size", (row) => row.bytes, format.bytes),
    figure("Uploaded", (row) => row.new_bytes, format.bytes),
  ]);
}

/** @param {Cluster} cluster */
export function backups(cluster) {
  const faults = resources().reply?.nodes.map(
    ({ node, backup_error }) => backup_error && notice("bad", `${cluster.name(node)}: ${backup_error}`),
  );
  const target = cluster.status.reply?.node.backup_to;
  if (!target) {
    const advice = () => empty("This node makes no backups", "Set backup-to: see annulus help backup.");
    return [faults, panel("Runs", cluster.status, advice)];
  }
  // A listing reads every manifest in the store.
  const runs = admin("BACKUP LIST", [], { every: Infinity, version: String(state.refreshes) });
  const refresh = h("button", { onclick: () => update(state, { refreshes: state.refreshes + 1 }) }, "Refresh");
  return [
    faults,
    tiles(cluster.status, ({ node }) => [
      tile("Newest backup", format.ago(node.backup_age_s)),
      tile("Store", data(target)),
    ]),
    panel("Runs", runs, runTable, refresh),
    changeCard(cluster, {
      title: "Back up now",
      fields: null,
      words: ["backup", "now"],
      effect: "It covers the whole cluster.",
    }),
  ];
}
