// Capacity: the number of keys, and each node's memory, disk and certificate. The thresholds are those of the alerts.

import { h } from "./dom.js";
import { admin, databaseSize } from "./feeds.js";
import * as format from "./format.js";
import { figure, table } from "./table.js";
import { badge, footnote, meter, muted, notice, panel, tile, tiles } from "./widgets.js";

/** @import {Cluster} from "./cluster.js" */

const MEMORY_PERCENT_MAX = 80;
const DISK_PERCENT_MAX = 75;
const CERTIFICATE_DAYS_MIN = 14;
const DATABASES = 16;
const DAY_S = 86_400;
const SCHEDULE = { every: 5 };

export const resources = () => admin("RESOURCES", [], SCHEDULE);

/** @param {(Figure | undefined)[]} figures */
function sum(figures) {
  const known = figures.filter((figure) => typeof figure === "number");
  return known.length > 0 ? known.reduce((total, figure) => total + figure) : null;
}

/**
 * The databases that may have keys. An older node does not name its own.
 * @param {AdminReplies["RESOURCES"]} reply
 */
function databasesToCount({ databases_with_keys, missing }) {
  if (missing.some(({ state }) => state === "older")) return Array(DATABASES).keys();
  return databases_with_keys.map((row) => row.database);
}

/** DBSIZE asks one replica of each partition, so the count does not depend on how many replicas answer. */
export function keysTile() {
  const feed = resources();
  const databases = new Set([0, ...(feed.reply ? databasesToCount(feed.reply) : [])]);
  const sizes = [...databases].map((database) => databaseSize(database, SCHEDULE));
  const lacking = [feed, ...sizes].find(({ reply, isStale }) => reply === undefined || isStale);
  if (lacking) return tile("Keys", format.UNKNOWN, lacking.error?.split(" ")[0] ?? "not known");
  return tile("Keys", format.compact(sum(sizes.map(({ reply }) => reply))), "each counted once");
}

/** @param {Resources} row */
const diskPercent = ({ disk_free_bytes: free, disk_size_bytes: size }) =>
  size && free !== null ? 100 * (1 - free / size) : null;

/** @param {Figure | undefined} left seconds */
function expiry(left) {
  if (typeof left !== "number") return "no TLS";
  if (left < 0) return "expired";
  return `expires in ${left < DAY_S ? format.seconds(left) : format.plural(Math.floor(left / DAY_S), "day")}`;
}

/** @param {Resources} row */
function warnings(row) {
  const left = row.certificate_seconds_left ?? Infinity;
  return [
    (row.fullest_core_percent ?? 0) > MEMORY_PERCENT_MAX && badge("warn", "memory nearly full"),
    (diskPercent(row) ?? 0) > DISK_PERCENT_MAX && badge("warn", "disk nearly full"),
    left < CERTIFICATE_DAYS_MIN * DAY_S && badge(left < 0 ? "bad" : "warn", "renew certificate"),
  ].filter(Boolean);
}

/**
 * Names the certificate that expires first, once it is time to renew it.
 * @param {Cluster} cluster
 */
export function certificateNotice(cluster) {
  const nodes = resources().reply?.nodes ?? [];
  const left = Math.min(...nodes.map((row) => row.certificate_seconds_left ?? Infinity));
  const first = nodes.find((row) => row.certificate_seconds_left === left);
  if (!first || left >= CERTIFICATE_DAYS_MIN * DAY_S) return null;
  return notice(left < 0 ? "bad" : "warn", `The certificate of ${cluster.name(first.node)} ${expiry(left)}.`);
}

/** @param {AdminReplies["RESOURCES"]} reply */
function summary({ nodes }) {
  /** @param {keyof Resources & `${string}_bytes`} name */
  const total = (name) => format.bytes(sum(nodes.map((row) => row[name])));
  return [
    keysTile(),
    tile("Memory used", total("memory_bytes"), `of ${total("memory_limit_bytes")}`),
    tile("Disk free", total("disk_free_bytes"), `of ${total("disk_size_bytes")}`),
    tile(
      "Nodes with warnings",
      nodes.filter((row) => warnings(row).length > 0).length,
      `of ${nodes.length} that answer`,
    ),
  ];
}

/** @param {Cluster} cluster @param {Resources[]} nodes */
function nodeTable(cluster, nodes) {
  /** @param {Figure | undefined} percent */
  const bar = (percent) => meter(percent, 100, format.percent);
  const rows = cluster.troubledFirst(nodes, (row) => warnings(row).length === 0);
  return table("capacity", rows, ({ node }) => ({ key: node }), [
    cluster.column(),
    {
      title: "Warnings",
      cell: (row) => (warnings(row).length > 0 ? warnings(row).map((warning) => h("div", {}, warning)) : muted("none")),
    },
    figure("Memory", (row) => row.memory_bytes, format.bytes),
    figure("Limit", (row) => row.memory_limit_bytes, format.bytes),
    figure("Fullest core", (row) => row.fullest_core_percent, bar),
    figure("Disk free", (row) => row.disk_free_bytes, format.bytes),
    figure("Disk used", diskPercent, bar),
    figure("Certificate", (row) => row.certificate_seconds_left, expiry),
  ]);
}

/** @param {Cluster} cluster */
export function capacity(cluster) {
  const feed = resources();
  return [
    feed.reply && tiles(feed, summary),
    panel("Nodes", feed, ({ nodes, missing }) => [
      cluster.missing(missing),
      nodeTable(cluster, nodes),
      footnote("Each core has an equal share of the memory limit. Disk is the data directory's whole file system."),
    ]),
  ];
}
