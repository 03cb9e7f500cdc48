// The console only reads. For a change it shows the `annulus admin` line to copy.

import { session } from "./api.js";
import { h, update } from "./dom.js";
import { card, footnote } from "./widgets.js";

/** @import {Cluster} from "./cluster.js" */
/** @import {Child} from "./dom.js" */

const state = { copied: "" };

/** @param {string} word */
const shellQuoted = (word) => (/^[\w.:/@-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

/**
 * The flags that reach the node which this page asks.
 * @param {Cluster} cluster
 */
function connectionFlags(cluster) {
  const node = cluster.status.reply?.node;
  const endpoint = node && cluster.addresses.get(node.node_id)?.replace(/^(\*|0\.0\.0\.0|\[::\])/, location.hostname);
  return [
    ...(endpoint ? ["--endpoint", endpoint] : []),
    ...(session.user && session.user !== "default" ? ["--user", session.user] : []),
    ...(node?.tls && node.tls !== "off" ? ["--tls"] : []),
  ];
}

/** @param {Event} event @param {string} line */
async function copy(event, line) {
  getSelection()?.selectAllChildren(/** @type {Node} */ (/** @type {Node} */ (event.currentTarget).previousSibling));
  try {
    await navigator.clipboard.writeText(line);
  } catch {
    // Beyond loopback, only HTTPS pages have `navigator.clipboard`.
    if (!document.execCommand("copy")) return;
  }
  update(state, { copied: line });
  setTimeout(() => update(state, { copied: "" }), 2000);
}

/** @param {Cluster} cluster @param {{title: string, fields: Child, words: string[], effect: string}} change */
export function changeCard(cluster, { title, fields, words, effect }) {
  const line = ["annulus", "admin", ...words, ...connectionFlags(cluster)].map(shellQuoted).join(" ");
  const button = h("button", { onclick: (event) => copy(event, line) }, state.copied === line ? "Copied" : "Copy");
  return card(title, [
    h("div.fields", {}, fields),
    h("div.command", {}, h("code", {}, line), button),
    footnote(`The console only reads: run this line in a terminal. ${effect}`),
  ]);
}
