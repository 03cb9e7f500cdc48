// The two rankings of the cluster: its busiest keys and its slowest requests.

import { h } from "./dom.js";
import { admin } from "./feeds.js";
import * as format from "./format.js";
import { figure, table, text } from "./table.js";
import { badge, empty, footnote, keyLink, meter, panel } from "./widgets.js";

/** @import {Cluster} from "./cluster.js" */

/** @param {AdminReplies["HOTKEYS CLUSTER"]["keys"]} keys */
function keyTable(keys) {
  if (keys.length === 0) return empty("No key stands out", "A busy key appears here within a few seconds.");
  const most = Math.max(...keys.map((row) => row.per_second));
  return table("hot", keys, (row) => ({ key: `${row.database} ${row.key}` }), [
    {
      title: "Key",
      kind: "wide",
      cell: (row) => [keyLink(row), " ", row.hot && badge("warn", "hot")],
      order: (row) => row.key,
    },
    figure(
      "Requests/s",
      (row) => row.per_second,
      (rate) => meter(rate, most, format.count),
    ),
    figure("Error of estimate", (row) => row.error_per_second),
    figure("Database", (row) => row.database),
    figure("Nodes", (row) => row.nodes),
  ]);
}

/** @param {Cluster} cluster */
export function hotKeys(cluster) {
  return panel("Busiest keys", admin("HOTKEYS CLUSTER"), ({ keys, missing }) => [
    cluster.missing(missing),
    keyTable(keys),
    footnote("The rates are estimated from a sample of the requests. Keys that you may not read are left out."),
  ]);
}

/** @param {Cluster} cluster @param {AdminReplies["SLOW"]["requests"]} requests */
function requestTable(cluster, requests) {
  if (requests.length === 0)
    return empty("No slow requests", "The nodes that answered have recorded none in the last five minutes.");
  const most = Math.max(...requests.map((row) => row.duration_us));
  return table("slow", requests, (row) => ({ key: `${row.node} ${row.core} ${row.duration_us}` }), [
    figure(
      "Duration",
      (row) => row.duration_us,
      (duration) => meter(duration, most, format.micros),
    ),
    { title: "Command", cell: (row) => h("code", {}, row.command.toUpperCase()), order: (row) => row.command },
    { title: "Key", kind: "wide", cell: keyLink, order: (row) => row.key },
    cluster.column(),
    figure("Core", (row) => row.core),
    text("Client", (row) => row.client),
    figure("When", (row) => row.seconds_ago, format.ago),
  ]);
}

/** @param {Cluster} cluster */
export function slowRequests(cluster) {
  return panel("Slowest requests", admin("SLOW"), ({ requests, missing }) => [
    cluster.missing(missing),
    requestTable(cluster, requests),
    footnote("The last five minutes, with the waits for disk and replicas. Keys that you may not read are left out."),
  ]);
}
