// The demo of `annulus dev`. Its supervisor runs the steps and the faults; the nodes report what they hold.

import { argument, post } from "./api.js";
import { h, update } from "./dom.js";
import { admin, feed } from "./feeds.js";
import * as format from "./format.js";
import { versionsOf, versionValue } from "./key.js";
import { link } from "./route.js";
import { badge, data, footnote, muted, notice, panel, tile, tiles } from "./widgets.js";

/** @import {Cluster} from "./cluster.js" */
/** @import {Feed} from "./feeds.js" */
/** @import {Tone} from "./widgets.js" */

/** Healing answers when the node serves again. */
const ACTION_TIMEOUT_MS = 120_000;

/** @type {Record<string, Tone>} */
const TONES = { up: "good", done: "good", killed: "bad", failed: "bad", starting: "idle", running: "idle" };

/** `opened` is the step whose lines the user has asked for, or -1 to follow the newest. */
const state = { isActing: false, actions: 0, problem: "", opened: -1 };

/** @returns {Feed<DevState>} */
const devState = () => feed("dev", { action: "state" }, { version: String(state.actions) });

/** @param {object} action */
async function act(action) {
  update(state, { isActing: true, problem: "", opened: -1 });
  const { error, failure } = await post("dev", action, ACTION_TIMEOUT_MS);
  update(state, { isActing: false, actions: state.actions + 1, problem: error ?? failure ?? "" });
}

/**
 * A `disabled` button would lose the focus.
 * @param {string} text
 * @param {object} action
 * @param {{label?: string, isOff?: boolean, isPrimary?: boolean}} options
 */
function button(text, action, { label, isOff, isPrimary } = {}) {
  const isDisabled = isOff || state.isActing;
  const onclick = () => isDisabled || act(action);
  return h(
    "button",
    { "aria-label": label, "aria-disabled": isDisabled, class: isPrimary && "primary", onclick },
    text,
  );
}

/** @param {DevNode} node */
const answers = (node) => !/killed|paused|starting/.test(node.state);

/** @param {DevNode} node */
const isIsolated = (node) => node.group === null && node.state.includes("cut");

/**
 * A node's versions and hints of a key. One node on each side of a partition is asked.
 * @param {DevNode[]} nodes
 * @param {DevNode} node
 * @param {string} key
 */
function holdings(nodes, node, key) {
  if (!answers(node)) return muted("no answer");
  const side = isIsolated(node) ? [] : nodes.filter((other) => other.group === node.group && !isIsolated(other));
  const { reply, error, isStale } = admin("KEY", [argument(key)], { node: (side.find(answers) ?? node).index });
  if (!reply || isStale) return muted(error ?? (isStale ? "no answer" : "…"));
  const replicas = reply.replicas.filter((replica) => replica.node === node.id);
  if (replicas.length === 0) return muted("not a replica");
  return replicas.map((replica) => {
    if (replica.state !== "ok") return muted(replica.state);
    const versions = versionsOf(reply, replica);
    const target = nodes.find(({ id }) => id === replica.hint_for)?.index;
    return [
      replica.hint_for && badge("info", `hint for node ${target}`),
      versions.length > 1 && badge("warn", `${versions.length} siblings`),
      versions.map((version) => h("div.version", { title: `Dot ${version.dot}` }, versionValue(version))),
      versions.length === 0 && muted(replica.role === "fallback" ? "not a replica" : "replica, no value"),
    ];
  });
}

/**
 * @param {Cluster} cluster
 * @param {DevState} dev
 * @param {DevNode} node
 */
function nodeCard(cluster, { nodes, demo }, node) {
  const { index, id, port } = node;
  /** @param {string} text @param {boolean} isOff */
  const fault = (text, isOff) =>
    button(text, { action: text.toLowerCase(), node: index }, { label: `${text} node ${index}`, isOff });
  const keys = demo.available === true ? Object.entries({ Cart: demo.cart, Lock: demo.lock }) : [];
  return h("article.machine", { key: index, "aria-label": `Node ${index}`, class: !answers(node) && "off" }, [
    h(
      "header",
      {},
      h("span.numeral", { class: cluster.colour(id ?? "") }, index),
      h("b", {}, `:${port}`),
      badge(TONES[node.state] ?? "warn", node.state),
    ),
    keys.map(([label, key]) =>
      h("dl", { "aria-label": label }, h("dt", {}, label), h("dd", {}, holdings(nodes, node, key))),
    ),
    h("footer", {}, [
      fault("Kill", node.state.includes("killed")),
      fault("Pause", !answers(node)),
      fault("Cut", !answers(node) || isIsolated(node)),
      fault("Heal", node.state === "up" && node.group === null),
    ]),
  ]);
}

/** @param {Cluster} cluster @param {DevState} dev */
function machines(cluster, dev) {
  const nodes = dev.nodes.toSorted((a, b) => (a.group ?? -1) - (b.group ?? -1));
  const cards = nodes.map((node, at) => [
    at > 0 &&
      nodes[at - 1].group !== node.group &&
      h("div.divide", {}, node.group !== null && nodes[at - 1].group !== null && "network partition"),
    nodeCard(cluster, dev, node),
  ]);
  const [cart, lock] = [dev.demo.cart, dev.demo.lock].map((key) => h("a", { href: link("key", { key }) }, data(key)));
  return [
    h("div.machines", {}, cards),
    dev.demo.available === true && footnote(["The cart is the key ", cart, ", and the lock is ", lock, "."]),
  ];
}

/** @param {DevNode[]} nodes */
function clusterFaults(nodes) {
  const indexes = nodes.map((node) => node.index);
  const half = Math.floor(indexes.length / 2);
  const groups = [indexes.slice(0, half), indexes.slice(half)];
  return h(
    "div.badges",
    {},
    half > 0 && button("Partition", { action: "split", groups }),
    button("Heal all", { action: "heal" }),
  );
}

/**
 * Shortens causal contexts, which would fill the transcript.
 * @param {string} text
 */
function withShortContexts(text) {
  const parts = text.split(/([\w-]{40,})/);
  return parts.map((part, at) => (at % 2 ? h("abbr", { title: part }, `…${part.slice(-6)}`) : part));
}

/**
 * A command with its reply, or else an observation.
 * @param {string} line
 */
function transcriptLine(line) {
  const [, prompt, command, reply = ""] = line.match(/^(node \d+>|\$)(.*?)(→.*)?$/s) ?? [];
  // An indented line is a step of a trace.
  if (!prompt) return h("p", { class: line.startsWith(" ") ? "prompt" : "observation" }, line);
  return h("p", {}, h("span.prompt", {}, prompt), withShortContexts(command), h("samp", {}, withShortContexts(reply)));
}

/** @param {DevState} dev */
function story({ demo: { available, steps } }) {
  if (available !== true) return notice("info", available);
  const opened = state.opened >= 0 ? state.opened : steps.findLastIndex((step) => step.lines.length > 0);
  const isRunning = steps.some((step) => step.state === "running");
  const items = steps.map((step, index) => {
    const isPrimary = step.state === "ready";
    const hasBegun = !isPrimary && step.state !== "waiting";
    const options = { label: `Run step ${index + 1}`, isPrimary, isOff: isRunning || step.state === "waiting" };
    return h("li", { "aria-current": index === opened && "step" }, [
      h(
        "button.title",
        { onclick: () => update(state, { opened: index }) },
        h("span.ordinal", {}, index + 1),
        step.title,
      ),
      hasBegun && badge(TONES[step.state], step.state),
      (!hasBegun || index === 0) && button(hasBegun ? "Restart" : "Run", { action: "step", step: index + 1 }, options),
    ]);
  });
  const lines = steps[opened]?.lines.map(transcriptLine) ?? [];
  const transcript = lines.length ? lines : "Run a step. Its commands and the nodes' replies appear here.";
  return h("div.story", {}, h("ol", {}, items), h("div.transcript", { role: "log" }, h("div", {}, transcript)));
}

/** @param {DevState} dev */
function counts({ writes }) {
  return [
    tile("Acknowledged writes", format.count(writes.acknowledged), "of a light background load"),
    tile("Refused", format.count(writes.refused), "the client got an error"),
    tile("In doubt", format.count(writes.in_doubt), "may have taken effect"),
    tile("Verified", format.count(writes.verified), "read back in steps 3 and 5"),
    tile(
      "Lost",
      // Before the first write is read back, the count is not known.
      format.count(writes.verified + writes.lost > 0 ? writes.lost : null),
      writes.lost ? badge("bad", "acknowledged, then missing") : "acknowledged, then missing",
    ),
  ];
}

/** @param {Cluster} cluster */
export function demo(cluster) {
  const dev = devState();
  return [
    state.problem && notice("bad", state.problem),
    panel("Five steps", dev, story),
    panel("Nodes", dev, (reply) => machines(cluster, reply), clusterFaults(dev.reply?.nodes ?? [])),
    dev.reply?.demo.available === true && tiles(dev, counts),
  ];
}
