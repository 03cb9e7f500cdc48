// The load of the cluster or of one node: its history, and the figures of each node and core.

import { CHARTS, chartPanel, history } from "./chart.js";
import { absence } from "./cluster.js";
import { h } from "./dom.js";
import { admin } from "./feeds.js";
import * as format from "./format.js";
import { choose, parameter } from "./route.js";
import { figure, table } from "./table.js";
import { empty, footnote, meter, panel, select } from "./widgets.js";

/** @import {Cluster} from "./cluster.js" */
/** @import {Column} from "./table.js" */

const ROWS = 16;

/** @type {Column<Load & Use>[]} */
const FIGURES = [
  figure("Requests/s", (row) => row.per_second),
  figure(
    "Busy",
    (row) => row.busy_percent,
    (busy) => meter(busy, 100, format.percent),
  ),
  figure("p50", (row) => row.p50_us, format.micros),
  figure("p99", (row) => row.p99_us, format.micros),
  figure("p99.9", (row) => row.p999_us, format.micros),
  figure("Errors", (row) => row.errors),
  figure("Clients", (row) => row.clients),
  figure("Keys", (row) => row.keys, format.compact),
  figure("Memory", (row) => row.memory_bytes, format.bytes),
  figure("Disk", (row) => row.disk_bytes, format.bytes),
  figure("Hints", (row) => row.hints),
];

/** @param {Cluster} cluster @param {Top["nodes"]} nodes */
function nodeTable(cluster, nodes) {
  const rows = cluster.troubledFirst(nodes, ({ state }) => state === "ok");
  const [requests, ...others] = FIGURES;
  /** @type {Column<Top["nodes"][0]>[]} */
  const columns = [
    cluster.column(),
    { ...requests, cell: (row) => (row.state === "ok" ? requests.cell(row) : absence(row.state)) },
    ...others,
  ];
  return [
    table("nodes", rows, ({ node }) => ({ key: node }), columns, ROWS),
    footnote("Latency runs from a request's arrival to its ready reply. p99.9 needs 1,000 requests in the window."),
  ];
}

/** @param {Cluster} cluster @param {Top["cores"]} cores */
function coreTable(cluster, cores) {
  if (cores.length === 0) return empty("No figures", "The node has not reported its cores.");
  const isLong = cores.length > ROWS;
  const rows = isLong
    ? cores.toSorted((a, b) => (b.busy_percent ?? 0) - (a.busy_percent ?? 0))
    : cluster.troubledFirst(cores, () => true);
  /** @type {Column<Top["cores"][0]>[]} */
  const columns = [cluster.column(), figure("Core", (row) => row.core), ...FIGURES];
  return [
    table("cores", rows, ({ node, core }) => ({ key: `${node} ${core}` }), columns, ROWS),
    isLong && footnote("The busiest cores come first, unless you sort by another column."),
  ];
}

/**
 * A choice of seconds that the URL keeps.
 * @param {string} label
 * @param {string} name
 * @param {number[]} offered
 * @param {number} usual
 */
function period(label, name, offered, usual) {
  const seconds = offered.find((seconds) => String(seconds) === parameter(name)) ?? usual;
  const options = offered.map((seconds) => [String(seconds), `Last ${format.seconds(seconds)}`]);
  return { seconds, field: select(label, options, String(seconds), (value) => choose({ [name]: value })) };
}

/** @param {Cluster} cluster */
export function load(cluster) {
  const chosen = parameter("node") ?? "";
  const span = period("Charts", "span", [60, 300, 900], 300);
  const recent = period("Tables", "window", [5, 60, 300, 900], 5);
  const top = admin("TOP", [String(recent.seconds)]);
  const past = history(span.seconds, chosen);
  const options = [["", "All nodes"], ...cluster.members.map(({ node }) => [node, cluster.name(node)])];
  /** @param {{node: string}} row */
  const isChosen = ({ node }) => !chosen || node === chosen;
  const charts = Object.values(CHARTS).map((chart) => chartPanel(chart, past));
  return [
    h(
      "div.fields.toolbar",
      {},
      select("Node", options, chosen, (node) => choose({ node })),
      span.field,
      recent.field,
    ),
    cluster.missing(past.reply?.missing ?? []),
    h("div.pair", {}, charts),
    panel("Nodes", top, ({ nodes }) => nodeTable(cluster, nodes.filter(isChosen))),
    panel("Cores", top, ({ cores }) => coreTable(cluster, cores.filter(isChosen))),
  ];
}
