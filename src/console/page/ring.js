// The ring: a slice for each partition, and a band for each place in its preference list, the first outermost.
//
// Rendezvous hashing scatters a node's partitions, so by default the slices are sorted by their replicas. Each node is
// one path, however many partitions it has.

import { h, update } from "./dom.js";
import { admin } from "./feeds.js";
import * as format from "./format.js";
import { footnote, panel, segments } from "./widgets.js";

/** @import {Cluster} from "./cluster.js" */
/** @import {Tree} from "./dom.js" */

const OUTER = 150;
const INNER = 72;
const BAND_GAP = 2;
/** The length from which an arc has room for its node's number. */
const LABEL_LENGTH = 17;

const state = { order: "replicas", pointed: "" };

/**
 * Handlers with which an element highlights a node's arcs.
 * @param {string} node
 */
export function highlights(node) {
  return {
    onpointerenter: () => update(state, { pointed: node }),
    onpointerleave: () => update(state, { pointed: "" }),
  };
}
addEventListener("hashchange", () => update(state, { pointed: "" }));

/** @param {number} radius @param {number} turn from 0 at the top to 1 */
function polar(radius, turn) {
  return [Math.sin(2 * Math.PI * turn), -Math.cos(2 * Math.PI * turn)].map((part) => (part * radius).toFixed(2));
}

/**
 * Each edge has two halves, since one SVG arc cannot be a full circle.
 * @param {number} outer
 * @param {number} inner
 * @param {{from: number, to: number}} run
 */
function arc(outer, inner, { from, to }) {
  const length = 2 * Math.PI * outer * (to - from);
  const gap = length > 9 && to - from < 1 ? 0.1 / outer : 0;
  const [start, middle, end] = [from + gap, (from + to) / 2, to - gap];
  const forth = [middle, end].map((turn) => `A${outer},${outer} 0 0 1 ${polar(outer, turn)}`);
  const back = [middle, start].map((turn) => `A${inner},${inner} 0 0 0 ${polar(inner, turn)}`);
  return `M${polar(outer, start)}${forth.join("")}L${polar(inner, end)}${back.join("")}Z`;
}

/**
 * Joins equal neighbours.
 * @template T
 * @param {T[]} values
 */
function* runs(values) {
  let start = 0;
  for (let end = 1; end <= values.length; end++) {
    if (end < values.length && values[end] === values[start]) continue;
    yield { value: values[start], from: start / values.length, to: end / values.length };
    start = end;
  }
}

/** @param {number[]} first @param {number[]} second */
function compareLists(first, second) {
  const at = first.findIndex((value, at) => value !== second[at]);
  return first.length - second.length || (at < 0 ? 0 : first[at] - second[at]);
}

/** @param {Cluster} cluster @param {Owners} ring */
function layOut(cluster, { nodes, owners, moving }) {
  const numbers = nodes.map((node) => cluster.numbers.get(node));
  const bands = Math.max(1, ...owners.map((list) => list.length));
  const partitions = [...owners.keys()];
  if (state.order === "replicas") {
    // Where a colour is a zone, the zones come first, so that the colours form blocks.
    const zones = nodes.map((node) => (cluster.isLarge ? cluster.zones.indexOf(cluster.member(node)?.zone ?? "") : 0));
    const ranks = owners.map((list) => [...list.map((at) => zones[at]), ...list.map((at) => numbers[at] ?? -1)]);
    partitions.sort((a, b) => compareLists(ranks[a], ranks[b]));
  }
  const width = Math.min(44, (OUTER - INNER) / bands);
  const shapes = nodes.map((node) => ({ node, path: "", labels: /** @type {Tree[]} */ ([]) }));
  for (let band = 0; band < bands; band++) {
    const [outer, inner] = [OUTER - band * width, OUTER - (band + 1) * width + BAND_GAP];
    for (const run of runs(partitions.map((partition) => owners[partition].at(band)))) {
      if (run.value === undefined) continue;
      shapes[run.value].path += arc(outer, inner, run);
      if (width < 14 || 2 * Math.PI * inner * (run.to - run.from) < LABEL_LENGTH) continue;
      const [x, y] = polar((outer + inner) / 2, (run.from + run.to) / 2);
      shapes[run.value].labels.push(h("text", { x, y, dy: 4 }, numbers[run.value]));
    }
  }
  const movingSet = new Set(moving);
  const marks = [...runs(partitions.map((partition) => movingSet.has(partition)))].filter((run) => run.value);
  return { shapes, marks: marks.map((run) => arc(OUTER + 9, OUTER + 3, run)).join("") };
}

/**
 * The last layout.
 * @type {{ring: Owners, key: string, layout: ReturnType<typeof layOut>} | undefined}
 */
let cached;

/**
 * @param {Cluster} cluster
 * @param {Owners} ring
 * @param {Set<string>} absent
 */
function picture(cluster, ring, absent) {
  const numbers = ring.nodes.map((node) => cluster.numbers.get(node));
  const key = `${state.order} ${numbers}`;
  if (cached?.ring !== ring || cached.key !== key) cached = { ring, key, layout: layOut(cluster, ring) };
  const pointed = cluster.member(state.pointed);
  // Thin arcs of absent nodes must lie on top.
  const layers = cached.layout.shapes.toSorted((a, b) => Number(absent.has(a.node)) - Number(absent.has(b.node)));
  const shapes = layers.map(({ node, path, labels }) => {
    const classes = [cluster.colour(node), absent.has(node) && "absent", pointed && pointed.node !== node && "faded"];
    const attributes = { key: node, class: classes.filter(Boolean).join(" "), ...highlights(node) };
    return h("g.owner", attributes, h("path", { d: path }), labels);
  });
  const hatch = { id: "hatch", width: 5, height: 5, patternUnits: "userSpaceOnUse", patternTransform: "rotate(45)" };
  const label = `${format.plural(ring.owners.length, "partition")} on ${format.plural(shapes.length, "node")}`;
  const node = cluster.status.reply?.node;
  const quorums = node && `N ${node.copies} · R ${node.read_quorum} · W ${node.write_quorum}`;
  return h(
    "svg.ring",
    { viewBox: "-160 -160 320 320", role: "img", "aria-label": label, class: cluster.isLarge && "large" },
    [
      h("pattern", hatch, h("rect", { width: 5, height: 5 }), h("rect.stripe", { width: 2, height: 5 })),
      shapes,
      h("path.moving", { d: cached.layout.marks }),
      h("text.total", { y: -4 }, format.count(pointed?.partitions ?? ring.owners.length)),
      h("text", { y: 13 }, "partitions"),
      h("text", { y: 30 }, pointed ? cluster.name(pointed.node) : quorums),
    ],
  );
}

/** @param {Cluster} cluster @param {Missing} asked members with their state in the view's last question */
export function ringPanel(cluster, asked) {
  const status = cluster.status.reply;
  if (!status) return panel("Ring", cluster.status, () => null);
  // The safety line does not count the moves that wait for a node that is down. The members do.
  const pending = status.members.reduce((sum, member) => sum + member.filling + member.handing_over, 0);
  const version = `${status.node.ring} ${status.safety.partitions_moving} ${pending}`;
  const feed = admin("RING OWNERS", [], { every: Infinity, version });
  const away = [...cluster.members.filter(({ up }) => !up), ...asked.filter(({ state }) => state === "silent")];
  const absent = new Set(away.map(({ node }) => node));
  const orders = Object.entries({ replicas: "Grouped", partitions: "In order" });
  /** @param {Owners} ring */
  const show = (ring) => [
    picture(cluster, ring, absent),
    footnote([
      cluster.isStandalone ? "This node holds the only replica." : "One band for each replica, the first outermost.",
      cluster.isLarge && cluster.zones.length > 1 && " A colour is a zone.",
      absent.size > 0 && " Hatched replicas do not answer.",
      ring.moving.length > 0 && " Marked partitions are moving.",
    ]),
  ];
  const choice = segments("Order of the partitions", orders, state.order, (order) => update(state, { order }));
  return panel("Ring", feed, show, !cluster.isStandalone && choice);
}
