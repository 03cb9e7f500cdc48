// Line charts of DYN.ADMIN TOP HISTORY. A point without a figure is a gap in the line.

import { h, update } from "./dom.js";
import { admin } from "./feeds.js";
import * as format from "./format.js";
import { muted, panel } from "./widgets.js";

/** @typedef {{title: string, show: format.Format, least: number, series: [string, keyof Point][]}} Chart */

/** The most points that the server returns. */
const POINTS = 60;
/** The fewest seconds between two requests. Each makes every member send its histograms. */
const EVERY_MIN = 5;

/**
 * `least` is the lowest top of the axis.
 * @satisfies {Record<string, Chart>}
 */
export const CHARTS = {
  requests: { title: "Requests per second", show: format.compact, least: 4, series: [["requests", "per_second"]] },
  latency: {
    title: "Latency",
    show: format.micros,
    least: 4,
    series: [
      ["p99.9", "p999_us"],
      ["p99", "p99_us"],
      ["p50", "p50_us"],
    ],
  },
  busy: { title: "Busy share of the cores", show: format.percent, least: 100, series: [["busy", "busy_percent"]] },
  hints: { title: "Stored hints", show: format.compact, least: 4, series: [["hints", "hints"]] },
};

/** The pointer's place in percent. All charts follow it. */
const cursor = { x: /** @type {number | null} */ (null) };

/**
 * The history of one node, or with "" of all. It is asked for once in each of its steps.
 * @param {number} span seconds
 * @param {string} node
 */
export function history(span, node) {
  return {
    span,
    ...admin("TOP HISTORY", [String(span), ...(node ? [node] : [])], { every: Math.max(EVERY_MIN, span / POINTS) }),
  };
}

/**
 * A top of the axis whose quarters are round.
 * @param {number} most
 */
function roundTop(most) {
  const power = 10 ** Math.floor(Math.log10(most / 4));
  const steps = [1, 1.5, 2, 2.5, 3, 4, 5, 7.5].map((step) => step * power).filter(Number.isInteger);
  return 4 * (steps.find((step) => 4 * step >= most) ?? 10 * power);
}

/**
 * @param {([number, number] | null)[]} places
 * @param {number} index
 * @param {boolean} isFilled
 */
function line(places, index, isFilled) {
  let [stroke, area] = ["", ""];
  for (const [at, place] of places.entries()) {
    if (!place) continue;
    // The segment of no length makes a lone point visible.
    stroke += places[at - 1] ? `L${place}` : `M${place}h0`;
    area += `${places[at - 1] ? "" : `M${place[0]},100`}L${place}${places[at + 1] ? "" : "V100Z"}`;
  }
  return h("g", { class: `s${index}` }, isFilled && h("path.area", { d: area }), h("path.line", { d: stroke }));
}

/**
 * @param {number} top
 * @param {format.Format} show
 * @param {number} span
 */
function axes(top, show, span) {
  const rows = [0, 25, 50, 75, 100].map((y) => [
    h("line.rule", { x2: "100%", y1: `${y}%`, y2: `${y}%` }),
    h("text", { x: -8, y: `${y}%`, dy: 4, "text-anchor": "end" }, y === 100 ? "0" : show((top * (100 - y)) / 100)),
  ]);
  const parts = span === 60 ? 4 : 5;
  const times = Array.from({ length: parts + 1 }, (_, part) => {
    const place = { x: `${100 - (100 * part) / parts}%`, y: "100%", dy: 18, "text-anchor": "middle" };
    return h("text", place, part ? `−${format.seconds((span * part) / parts)}` : "now");
  });
  return [rows, times];
}

/** @param {Event} event */
function onpointermove(event) {
  const { left, width } = /** @type {Element} */ (event.currentTarget).getBoundingClientRect();
  const { clientX } = /** @type {PointerEvent} */ (event);
  update(cursor, { x: (100 * (clientX - left)) / width });
}

/**
 * @param {Chart} chart
 * @param {Point[]} all
 * @param {number} span
 */
function plot({ title, show, least, series }, all, span) {
  const points = all.filter((point) => point.seconds_ago <= span);
  const top = roundTop(Math.max(least, ...series.flatMap(([, name]) => points.map((point) => point[name] ?? 0))));
  /** @param {Point} point */
  const x = (point) => 100 - (100 * point.seconds_ago) / span;
  /** @param {Point} point */
  const distance = (point) => Math.abs(x(point) - (cursor.x ?? 100));
  const shown = points.toSorted((a, b) => distance(a) - distance(b)).at(0);
  const lines = series.map(([, name], index) => {
    /** @type {([number, number] | null)[]} */
    const places = points.map((point) => (point[name] === null ? null : [x(point), 100 - (100 * point[name]) / top]));
    return line(places, index, series.length === 1);
  });
  const legend = series.map(([label, name], index) => {
    const sample = h("svg", { class: `s${index}` }, h("path.line", { d: "M1 6h18" }));
    return h("span", {}, sample, label, h("b", {}, show(shown?.[name])));
  });
  const pointed = cursor.x !== null && shown;
  const onpointerleave = () => update(cursor, { x: null });
  return [
    h(
      "div.legend",
      {},
      legend,
      pointed && muted(`${format.ago(pointed.seconds_ago)}, ${format.plural(pointed.nodes, "node")}`),
    ),
    h("svg.chart", { role: "img", "aria-label": title, onpointermove, onpointerleave }, [
      axes(top, show, span),
      h("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none" }, lines),
      pointed && h("line.cursor", { x1: `${x(pointed)}%`, x2: `${x(pointed)}%`, y2: "100%" }),
    ]),
  ];
}

/** @param {Chart} chart @param {ReturnType<typeof history>} feed */
export function chartPanel(chart, feed) {
  const missing = feed.reply?.missing.length ?? 0;
  const aside = missing > 0 && muted(`without ${format.plural(missing, "member")}`);
  return panel(chart.title, feed, ({ points }) => plot(chart, points, feed.span), aside);
}
