// Keyspaces: their policies, their use, and the line that changes one.

import { changeCard } from "./change.js";
import { update } from "./dom.js";
import { admin } from "./feeds.js";
import * as format from "./format.js";
import { figure, table, text } from "./table.js";
import { badge, data, empty, field, inputValue, meter, notice, panel, select } from "./widgets.js";

/** @import {Cluster} from "./cluster.js" */
/** @import {Column} from "./table.js" */

const PRESETS = ["cart", "timestamp", "read-mostly", "write-mostly", "cache"];

/** @type {Column<Keyspace>[]} */
const NAME = [
  { title: "Prefix", cell: (row) => data(row.prefix), order: (row) => row.prefix },
  figure("Database", (row) => row.db),
];

/** @param {Keyspace} row */
const identify = (row) => ({ key: `${row.db} ${row.prefix}` });

/** Without a preset, the line drops the keyspace. */
const draft = { prefix: "cart:", database: "0", preset: "cart" };

/** @param {Cluster} cluster */
function changeKeyspace(cluster) {
  const { prefix, database, preset } = draft;
  const name = [prefix, ...(Number(database) ? ["db", database] : [])];
  const options = [...PRESETS.map((preset) => [preset, `Preset ${preset}`]), ["", "Drop the policy"]];
  return changeCard(cluster, {
    title: "Change a keyspace",
    fields: [
      field("Prefix", { value: prefix, oninput: (event) => update(draft, { prefix: inputValue(event) }) }),
      field("Database", {
        type: "number",
        min: 0,
        value: database,
        oninput: (event) => update(draft, { database: inputValue(event) }),
      }),
      select("Policy", options, preset, (preset) => update(draft, { preset })),
    ],
    words: preset ? ["keyspace", "set", ...name, "preset", preset] : ["keyspace", "drop", ...name],
    effect: preset ? "It replaces the prefix's whole policy." : "The keys stay.",
  });
}

/** @param {Keyspaces} reply */
function policyTable({ policies }) {
  if (policies.length === 0) return empty("No keyspaces", "All keys follow the nodes' settings.");
  const quorums = /** @type {const} */ (["n", "r", "w", "pr", "pw", "dw"]);
  return table("policies", policies, identify, [
    ...NAME,
    text("Preset", (row) => row.preset),
    ...quorums.map((name) => figure(name.toUpperCase(), (/** @type {Policy} */ row) => row[name])),
    text("Conflicts", (row) => row.conflicts),
    text("When cut off", (row) => row.when_cut_off),
    text("Cut off after", (row) => row.cut_off_after),
    text("Durability", (row) => row.durability),
    text("TTL", (row) => row.ttl),
    text("Index", (row) => row.index),
    text("Compression", (row) => row.compression),
  ]);
}

/** @param {Keyspaces} reply */
function usage({ use_on_this_node: rows, advice }) {
  const most = Math.max(...rows.flatMap((row) => [row.reads, row.writes]));
  /** @param {Figure | undefined} requests */
  const bar = (requests) => meter(requests, most, format.count);
  return [
    advice.map((line) => notice("info", line)),
    table("use", rows, identify, [
      ...NAME,
      figure("Reads", (row) => row.reads, bar),
      figure("Writes", (row) => row.writes, bar),
      figure("Written", (row) => row.written_bytes, format.bytes),
      figure("Scans", (row) => row.scans),
      figure("Siblings", (row) => row.siblings),
      figure("Discarded writes", (row) => row.discarded),
    ]),
  ];
}

/** @param {Keyspaces} reply */
function indexTable({ ordered_indexes_on_this_node: rows }) {
  return table("indexes", rows, identify, [
    ...NAME,
    { title: "State", cell: ({ state }) => badge(state === "ready" ? "good" : "warn", state) },
    figure("Built", (row) => row.built_percent, format.percent),
    figure("Keys", (row) => row.keys),
    figure("Memory", (row) => row.bytes, format.bytes),
  ]);
}

/** @param {Cluster} cluster */
export function keyspaces(cluster) {
  const feed = admin("KEYSPACES");
  return [
    panel("Policies", feed, policyTable),
    Boolean(feed.reply?.policies.length) && panel("Use on this node", feed, usage),
    Boolean(feed.reply?.ordered_indexes_on_this_node.length) && panel("Ordered indexes on this node", feed, indexTable),
    changeKeyspace(cluster),
  ];
}
