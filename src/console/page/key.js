// One key: its place on the ring, its replicas and hints, and their versions.

import { argument } from "./api.js";
import { absence } from "./cluster.js";
import { h } from "./dom.js";
import { admin } from "./feeds.js";
import * as format from "./format.js";
import { choose, link, parameter } from "./route.js";
import { figure, table, text } from "./table.js";
import { badge, card, data, empty, field, footnote, form, muted, panel, tile, tiles } from "./widgets.js";

/** @import {Cluster} from "./cluster.js" */

/** The inputs for a key and its database, filled from the URL. */
export function keyFields() {
  return [
    field("Key", { name: "key", value: parameter("key") ?? "", placeholder: "cart:ann" }),
    field("Database", { name: "database", type: "number", min: 0, value: parameter("database") ?? "0" }),
  ];
}

/** @param {Version} version */
export function versionValue({ value, type, bytes }) {
  return value === null ? muted(type) : data(value, type === "string" ? bytes : null);
}

/** @param {KeyReport} report @param {Replica} replica */
export function versionsOf(report, { node, hint_for }) {
  return report.versions.filter((version) => version.node === node && version.hint_for === hint_for);
}

/** @param {Replica} replica */
function holding({ state, holds, siblings }) {
  if (state !== "ok") return absence(state);
  if (holds !== "value") return muted(holds);
  return siblings !== null && siblings > 1 ? badge("warn", `${siblings} siblings`) : badge("good", "value");
}

/** @param {Cluster} cluster @param {KeyReport} report */
function replicaTable(cluster, report) {
  return table("replicas", report.replicas, (row) => ({ key: `${row.node} ${row.hint_for}` }), [
    cluster.column(),
    {
      title: "Role",
      cell: (row) => (row.hint_for ? badge("info", `hint for ${cluster.name(row.hint_for)}`) : row.role),
    },
    { title: "Holds", cell: holding },
    { title: "Dots", cell: (row) => versionsOf(report, row).map(({ dot }) => h("div", {}, h("code", {}, dot))) },
    { title: "Causal context", kind: "wide", cell: (row) => (row.context ? data(row.context) : format.UNKNOWN) },
  ]);
}

/**
 * Each version once, with the nodes that hold it.
 * @param {Cluster} cluster
 * @param {Version[]} versions
 */
function versionTable(cluster, versions) {
  if (versions.length === 0) return empty("No versions", "No replica that answered holds a value.");
  /** @param {Version} version */
  const identity = (version) => `${version.dot} ${version.expires_unix_ms} ${version.value}`;
  const distinct = [...new Map(versions.map((version) => [identity(version), version])).values()];
  /** @param {Version} row */
  const holders = (row) =>
    versions
      .filter((version) => identity(version) === identity(row))
      .map(({ node }) => h("div", {}, cluster.chip(node)));
  return table("versions", distinct, (row) => ({ key: row.dot }), [
    { title: "Value", kind: "wide", cell: versionValue },
    text("Type", (row) => row.type),
    figure("Size", (row) => row.bytes, format.bytes),
    {
      title: "Dot and time",
      cell: (row) => [h("code", {}, row.dot), h("div.muted", {}, format.instant(row.written_unix_ms))],
    },
    text("Expires", (row) => (row.expires_unix_ms === null ? "never" : format.instant(row.expires_unix_ms))),
    { title: "Held by", cell: holders },
  ]);
}

/** @param {KeyReport} report */
function summary({ key }) {
  const agreement = key.agree ? badge("good", "agree") : badge("warn", "differ");
  return [
    tile("Key", data(key.key ?? "", key.key_bytes)),
    tile("Slot", key.slot),
    tile("Partition", key.partition),
    tile("Keyspace", key.keyspace === null ? muted("none") : data(key.keyspace)),
    tile("Replicas", key.agree === null ? badge("idle", "not all answer") : agreement),
  ];
}

/** @param {Cluster} cluster */
export function keyView(cluster) {
  const [key, database] = [parameter("key"), parameter("database") ?? "0"];
  const help = footnote("Write any byte as \\xNN, and a backslash as \\\\. Looking causes no read repair.");
  const trace = key !== null && h("a", { href: link("trace", { key, database }) }, "Trace a read");
  const search = card("Find a key", [form("Show replicas", choose, keyFields()), help], trace);
  if (key === null) return search;
  const feed = admin("KEY", [argument(key)], { database: Number(database) });
  return [
    search,
    feed.reply && tiles(feed, summary),
    panel("Replicas", feed, (report) => [cluster.missing(report.missing), replicaTable(cluster, report)]),
    feed.reply && panel("Versions", feed, ({ versions }) => versionTable(cluster, versions)),
  ];
}
