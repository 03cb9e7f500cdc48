// Recent events: the newest log lines of all nodes.

import { admin } from "./feeds.js";
import * as format from "./format.js";
import { choose, parameter } from "./route.js";
import { table, text } from "./table.js";
import { badge, data, empty, footnote, panel, segments } from "./widgets.js";

/** @import {Cluster} from "./cluster.js" */
/** @import {Tone} from "./widgets.js" */

/** @type {Record<string, Tone>} */
const TONES = { error: "bad", warn: "warn" };
const FILTERS = [
  ["all", "All"],
  ["problems", "Warnings and errors"],
];

/** @param {Cluster} cluster @param {AdminReplies["EVENTS"]["events"]} rows */
function eventTable(cluster, rows) {
  if (rows.length === 0) return empty("No events", "The nodes that answered have logged none since they started.");
  return table("events", rows, (row) => ({ key: `${row.node} ${row.unix_ms}` }), [
    text("Time", (row) => format.instant(row.unix_ms)),
    cluster.column(),
    { title: "Level", cell: ({ level }) => badge(TONES[level] ?? "info", level) },
    {
      title: "Event",
      kind: "wide",
      cell: (row) => data(row.text.replace(/\b[0-9a-f]{12}\b/g, (id) => cluster.name(id))),
    },
  ]);
}

/** @param {Cluster} cluster */
export function recentEvents(cluster) {
  const filter = parameter("filter") ?? "all";
  /** @param {AdminReplies["EVENTS"]} reply */
  const show = ({ events, missing }) => [
    cluster.missing(missing),
    eventTable(
      cluster,
      events.filter(({ level }) => filter === "all" || level !== "info"),
    ),
    footnote("Each node keeps its newest log lines until it restarts. The times come from the nodes' own clocks."),
  ];
  const choice = segments("Levels", FILTERS, filter, (filter) => choose({ filter }));
  return panel("Recent events", admin("EVENTS", [], { every: 5 }), show, choice);
}
