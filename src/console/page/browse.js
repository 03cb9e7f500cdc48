// The key browser: a page of SCAN, beside the chosen key's value.

import { argument } from "./api.js";
import { h, redraw } from "./dom.js";
import { compareText } from "./format.js";
import { ask, Pager, START } from "./pager.js";
import { choose, link, parameter } from "./route.js";
import { table } from "./table.js";
import { element, loadValue, mayBeCut, showValue, TYPES } from "./value.js";
import { card, empty, field, footnote, form, select } from "./widgets.js";

/** @import {ValuePage} from "./value.js" */
/** @typedef {{match: string, type: string, database: string}} Search */
/** @typedef {{keys: string[], next: string}} KeyPage */

const PAGE_KEYS = 50;
/** SCAN reads records from the disk, so a pattern that matches little must not walk the whole store. */
const SCANS_MAX = 64;

/** @type {Pager<KeyPage>} */
const keyPager = new Pager();
/** @type {Pager<ValuePage>} */
const valuePager = new Pager();

/** @param {Search} search @param {string} cursor */
async function loadKeys({ match, type, database }, cursor) {
  // A pattern also writes a backslash as two, so both must reach the server.
  const pattern = argument(match.replaceAll("\\\\", "\\x5c\\x5c") || "*");
  const options = ["MATCH", pattern, "COUNT", String(PAGE_KEYS), ...(type ? ["TYPE", type] : [])];
  /** @type {Set<string>} */
  const keys = new Set();
  let next = cursor;
  for (let scans = 0; scans < SCANS_MAX && keys.size < PAGE_KEYS; scans++) {
    const [after, found] = await ask(Number(database), "SCAN", next, ...options);
    for (const key of found) keys.add(key);
    next = after;
    if (next === START) break;
  }
  return { keys: [...keys].sort(compareText), next };
}

/** @param {Search} search @param {KeyPage} page */
function showKeys(search, { keys, next }) {
  if (keys.length === 0) {
    return next === START
      ? empty("No keys", "The scan has ended.")
      : empty("No match so far", "Next continues the scan.");
  }
  /**
   * A name that is cut short has no link, since that would name another key.
   * @param {string} key
   */
  const cell = (key) =>
    mayBeCut(key) ? element(key) : h("a", { href: link("browse", { ...search, key }) }, element(key));
  return table("browse", keys, (key) => ({ key }), [{ title: "Name", cell }], 256);
}

/** @param {number} database @param {string | null} key */
function valuePanel(database, key) {
  if (key === null) {
    valuePager.reset();
    return card("Value", empty("No key chosen", "Click a key to read its value."));
  }
  return valuePager.panel(
    "Value",
    [database, key],
    (cursor) => loadValue(database, key, cursor),
    (page) => showValue(database, key, page),
  );
}

export function browse() {
  const search = {
    match: parameter("match") ?? "*",
    type: parameter("type") ?? "",
    database: parameter("database") || "0",
  };
  /** @param {Record<string, string>} values */
  const submit = (values) => {
    location.hash = link("browse", { ...search, ...values });
    keyPager.reset();
    redraw();
  };
  const types = [["", "any"], ...Object.keys(TYPES).map((type) => [type])];
  const fields = [
    field("Pattern", { name: "match", value: search.match, placeholder: "cart:*" }),
    select("Type", types, search.type, (type) => choose({ type })),
    field("Database", { name: "database", type: "number", min: 0, value: search.database }),
  ];
  const help = footnote("The pattern is that of SCAN. Keys and values are read once, with your rights.");
  const question = card("Find keys", [form("Scan", submit, fields), help]);
  if (parameter("match") === null) return question;
  const keys = keyPager.panel(
    "Keys",
    search,
    (cursor) => loadKeys(search, cursor),
    (page) => showKeys(search, page),
  );
  return [question, h("div.browser", {}, keys, valuePanel(Number(search.database), parameter("key")))];
}
