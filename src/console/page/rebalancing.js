// Rebalancing: the partitions on their way, each node's share, and the lines that change the members.

import { changeCard } from "./change.js";
import { h, update } from "./dom.js";
import { admin } from "./feeds.js";
import * as format from "./format.js";
import { highlights, ringPanel } from "./ring.js";
import { figure, table } from "./table.js";
import { card, empty, field, inputValue, meter, panel, select, tile, tiles } from "./widgets.js";

/** @import {Cluster} from "./cluster.js" */

const CHANGES = {
  join: "Join the ring",
  leave: "Leave the ring",
  remove: "Remove a dead node",
  weight: "Change the weight",
};

const draft = { change: "leave", node: "", weight: "200" };

/** @param {Cluster} cluster */
function changeMembers(cluster) {
  const names = cluster.members.map(({ node }) => [node, cluster.name(node)]);
  const node = cluster.member(draft.node)?.node ?? names[0][0];
  const hasWeight = draft.change === "weight";
  /** @param {Event} event */
  const oninput = (event) => update(draft, { weight: inputValue(event) });
  return changeCard(cluster, {
    title: "Change the members",
    fields: [
      select("Change", Object.entries(CHANGES), draft.change, (change) => update(draft, { change })),
      select("Node", names, node, (node) => update(draft, { node })),
      hasWeight && field("Weight", { type: "number", min: 1, value: draft.weight, oninput }),
    ],
    words: ["plan", draft.change, cluster.name(node), ...(hasWeight ? [draft.weight] : [])],
    effect: "It previews the rebalance, and prints the line that starts it.",
  });
}

/** @param {Cluster} cluster @param {Move[]} moves */
function moveTable(cluster, moves) {
  if (moves.length === 0) return empty("No moves", "Partitions move when a node joins, leaves or changes its weight.");
  const most = Math.max(...moves.map((move) => move.partitions ?? 0));
  return table(
    "moves",
    moves,
    ({ from, to, waits_for }) => ({ key: `${from} ${to} ${waits_for}` }),
    [
      { title: "From", cell: ({ from }) => cluster.chip(from), order: ({ from }) => from && cluster.name(from) },
      { title: "To", cell: ({ to }) => cluster.chip(to), order: ({ to }) => to && cluster.name(to) },
      figure(
        "Partitions left",
        (move) => move.partitions,
        (left) => meter(left, most, format.count),
      ),
      figure("Bytes left", (move) => move.bytes_left, format.bytes),
      figure("Receiver's total rate", (move) => move.bytes_per_second, format.byteRate),
      { title: "Waits for", kind: "wide", cell: (move) => move.waits_for ?? format.UNKNOWN },
    ],
    12,
  );
}

/** @param {Cluster} cluster @param {AdminReplies["RING"]["nodes"]} nodes */
function shareTable(cluster, nodes) {
  const most = Math.max(...nodes.map((row) => row.partitions));
  const rows = cluster.troubledFirst(nodes, (row) => Math.abs(row.percent_of_fair - 100) <= 25);
  return table(
    "shares",
    rows,
    ({ node }) => ({ key: node, ...highlights(node) }),
    [
      cluster.column(),
      figure("Weight", (row) => row.weight),
      figure(
        "Partitions",
        (row) => row.partitions,
        (held) => meter(held, most, format.count),
      ),
      figure("Fair share", (row) => row.fair_share),
      figure("Of fair share", (row) => (row.fair_share ? row.percent_of_fair : null), format.percent),
    ],
    9,
  );
}

/** @param {Cluster} cluster */
export function rebalancing(cluster) {
  if (cluster.isStandalone) return card("Moves", empty("This node is standalone", "Only a cluster moves partitions."));
  const feed = admin("MOVES");
  const shares = panel("Shares", admin("RING"), ({ nodes }) => shareTable(cluster, nodes));
  return [
    tiles(feed, ({ rebalance }) => [
      tile("Partitions to move", format.count(rebalance.partitions_moving), "with those that wait for a node"),
      tile("Bytes left", format.bytes(rebalance.bytes_left)),
      tile("Rate", format.byteRate(rebalance.bytes_per_second)),
      tile("Time left", format.seconds(rebalance.seconds_left)),
    ]),
    panel("Moves", feed, ({ moves, missing }) => [cluster.missing(missing), moveTable(cluster, moves)]),
    h("div.beside-ring", {}, ringPanel(cluster, feed.reply?.missing ?? []), shares),
    cluster.members.length > 0 && changeMembers(cluster),
  ];
}
