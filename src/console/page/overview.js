// The overview: headline figures, the ring and the members.

import { certificateNotice, keysTile } from "./capacity.js";
import { CHARTS, chartPanel, history } from "./chart.js";
import { absence } from "./cluster.js";
import { h } from "./dom.js";
import { admin } from "./feeds.js";
import * as format from "./format.js";
import { highlights, ringPanel } from "./ring.js";
import { figure, table, text } from "./table.js";
import { badge, meter, muted, panel, tile, tiles } from "./widgets.js";

/** @import {Cluster} from "./cluster.js" */

/** @param {Top} top */
function summary({ cluster: all }) {
  const lacking = all.members - all.answering;
  return [
    tile("Nodes", `${all.answering} of ${all.members}`, lacking ? badge("warn", `${lacking} not included`) : "answer"),
    tile(
      "Requests per second",
      format.count(all.per_second),
      `errors in ${format.seconds(all.seconds)}: ${format.count(all.errors)}`,
    ),
    tile("Latency p99", format.micros(all.p99_us), `p99.9: ${format.micros(all.p999_us)}`),
    keysTile(),
    tile("Disk", format.bytes(all.disk_bytes), `memory: ${format.bytes(all.memory_bytes)}`),
    tile("Hints", format.count(all.hints), "wait for handoff"),
  ];
}

/**
 * A member is silent in TOP some seconds before the failure detector calls it down.
 * @param {Member} member
 */
function troubles(member, state = "ok") {
  return [
    member.up ? state !== "ok" && absence(state) : badge("bad", "down"),
    member.role !== "active" && badge("info", member.role),
    member.fault !== "-" && badge("bad", member.fault),
    member.slow && badge("warn", "slow"),
    member.filling > 0 && badge("info", `bootstraps ${member.filling}`),
    member.handing_over > 0 && badge("info", `hands off ${member.handing_over}`),
  ].filter(Boolean);
}

/** @param {Cluster} cluster @param {Top["nodes"]} loads */
function members(cluster, loads) {
  const all = cluster.members.map((member) => {
    const load = loads.find(({ node }) => node === member.node);
    return { ...member, load, troubles: troubles(member, load?.state) };
  });
  const rows = cluster.troubledFirst(all, (row) => row.troubles.length === 0);
  return table(
    "members",
    rows,
    ({ node }) => ({ key: node, ...highlights(node) }),
    [
      cluster.column(),
      {
        title: "State",
        cell: (row) =>
          h(
            "span.badges",
            {},
            row.troubles.length ? row.troubles : badge("good", "up"),
            row.needed && muted("must stay up"),
          ),
        order: (row) => -row.troubles.length,
      },
      { title: "Id", cell: (row) => h("code.muted", {}, row.node) },
      text("Version", (row) => row.version ?? "-"),
      cluster.zones.some(Boolean) && text("Zone", (row) => row.zone),
      figure("Partitions", (row) => row.partitions),
      figure("Requests/s", (row) => row.load?.per_second),
      figure(
        "Busy",
        (row) => row.load?.busy_percent,
        (busy) => meter(busy, 100, format.percent),
      ),
      figure("p99", (row) => row.load?.p99_us, format.micros),
      figure("Disk", (row) => row.load?.disk_bytes, format.bytes),
      figure("Hints", (row) => row.load?.hints),
    ],
    100,
  );
}

/** @param {Cluster} cluster */
export function overview(cluster) {
  const top = admin("TOP");
  const loads = (!top.isStale && top.reply?.nodes) || [];
  const past = history(60, "");
  const charts = h("div.stack", {}, chartPanel(CHARTS.requests, past), chartPanel(CHARTS.latency, past));
  return [
    certificateNotice(cluster),
    tiles(top, summary),
    h("div.beside-ring", {}, ringPanel(cluster, loads), charts),
    panel("Members", cluster.status, () => members(cluster, loads)),
  ];
}
