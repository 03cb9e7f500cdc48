// The trace of one read, as a waterfall. A trace runs a real command, so only the button starts one.

import { argument, commandBody, post, session } from "./api.js";
import { h, update } from "./dom.js";
import * as format from "./format.js";
import { keyFields } from "./key.js";
import { figure, table } from "./table.js";
import { card, data, field, footnote, form, muted, notice, panel } from "./widgets.js";

/** @import {Outcome} from "./api.js" */
/** @import {Cluster} from "./cluster.js" */
/** @import {Child} from "./dom.js" */

/** Maximum characters of a reply on the page. */
const REPLY_MAX = 4096;

/** @type {{last?: {token: string | null, label: string, outcome: Outcome<Trace>}}} */
const state = {};

/** @param {Record<string, string>} values */
async function run({ command, key, rest, database }) {
  const words = ["DYN.TRACE", command.trim(), key, ...rest.split(" ").filter(Boolean)];
  const last = { token: session.token, label: words.join(" "), outcome: {} };
  update(state, { last });
  update(last, { outcome: await post("command", commandBody(words.map(argument), { database: Number(database) })) });
}

/**
 * Clocks differ, so the time on another node has no known start: it is drawn in the middle.
 * @param {TraceStep} step
 * @param {number} total
 * @param {string} colour
 */
function bar({ start_us, duration_us, remote_us }, total, colour) {
  /** @param {number} start @param {number} length */
  const place = (start, length) => ({
    x: `${(100 * start) / total}%`,
    width: `${Math.max(0.5, (100 * length) / total)}%`,
    rx: 2,
  });
  const length = duration_us ?? total - start_us;
  const remote = Math.min(remote_us ?? length, length);
  return h("svg.span", { class: colour, "aria-hidden": true }, [
    [0, 25, 50, 75, 100].map((x) => h("line.rule", { x1: `${x}%`, x2: `${x}%`, y1: -9, y2: 29 })),
    duration_us === null
      ? h("rect.open", { ...place(start_us, length), y: 3, height: 14 })
      : [
          h("rect", { ...place(start_us, length), y: 8, height: 4 }),
          h("rect", { ...place(start_us + (length - remote) / 2, remote), y: 3, height: 14 }),
        ],
  ]);
}

/**
 * @param {TraceStep} step
 * @param {number} depth
 * @returns {Child}
 */
function stepName(step, depth) {
  if (depth > 0) return h("div.nested", {}, stepName(step, depth - 1));
  return [h("b", {}, step.step), h("div.muted.detail", {}, step.detail)];
}

/** @param {Cluster} cluster @param {Trace} trace */
function waterfall(cluster, { steps, total_us, key_was_busy }) {
  const total = Math.max(1, total_us, ...steps.map((step) => step.start_us + (step.duration_us ?? 0)));
  return [
    key_was_busy && notice("warn", "Other requests on this key overlapped. Some steps may belong to them."),
    table("steps", steps, () => ({}), [
      { title: "Step", cell: (step) => stepName(step, step.depth) },
      { title: "Node", cell: ({ node, core }) => [cluster.chip(node), core !== null && muted(` core ${core}`)] },
      {
        title: `0 to ${format.micros(total)}`,
        kind: "wide",
        cell: (step) => bar(step, total, cluster.colour(step.node)),
      },
      figure("Start", (step) => step.start_us, format.micros),
      figure(
        "Duration",
        (step) => step.duration_us,
        (duration) => (duration === null ? muted("no answer") : format.micros(duration)),
      ),
      figure("On that node", (step) => step.remote_us, format.micros),
    ]),
    footnote("A thin bar is the way to another node and back. A dashed bar had no answer before the reply."),
  ];
}

/** @param {Trace} trace */
function replyCard({ reply, error, total_us }) {
  const text = typeof reply === "string" ? reply : JSON.stringify(reply, null, 2);
  const value =
    reply === null ? muted("(nil)") : [data(text.slice(0, REPLY_MAX)), text.length > REPLY_MAX && muted(" …")];
  return card(
    "Reply",
    error ? notice("bad", error) : h("div.reply", {}, value),
    muted(`after ${format.micros(total_us)}`),
  );
}

/** @param {Cluster} cluster */
export function traceView(cluster) {
  const [key, database] = keyFields();
  const fields = [
    field("Command", { name: "command", value: "GET", required: true, size: 12 }),
    key,
    field("More arguments", { name: "rest" }),
    database,
  ];
  const help = footnote("The node runs this command once, with your rights. The page traces only reads of one key.");
  const question = card("Trace a read", [form("Trace", run, fields), help]);
  // The next user of this tab must not see the last one's reply.
  if (state.last?.token !== session.token) return question;
  const { label, outcome } = state.last;
  return [
    question,
    panel("Steps", { ...outcome, label, ageMs: 0, isStale: false }, (trace) => waterfall(cluster, trace)),
    outcome.reply && replyCard(outcome.reply),
  ];
}
