// A key's value of any type, one page at a time.

import { argument } from "./api.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { ask, START } from "./pager.js";
import { link } from "./route.js";
import { table } from "./table.js";
import { byteLength, data, empty, footnote, muted } from "./widgets.js";

/** @import {Argument} from "./api.js" */
/** @import {Column} from "./table.js" */
/** @typedef {{database: number, key: Argument, cursor: string, length: number}} Position */
/** @typedef {{rows: (string | number)[][], next: string}} Elements */
/** @typedef {Elements & {type: string, length: number, ttlMs: number}} ValuePage */

const PAGE_ELEMENTS = 50;
const PAGE_BYTES = 4000;
/** The server cuts each string here. */
const SHOWN_BYTES_MAX = 4096;
const COUNT = ["COUNT", String(PAGE_ELEMENTS)];

/** @param {string} text */
export const mayBeCut = (text) => byteLength(text) >= SHOWN_BYTES_MAX;

/** @param {string} text */
export const element = (text) => [data(text), mayBeCut(text) && muted(" … first 4 KiB")];

/** @param {string[]} items */
const pairs = (items) => items.flatMap((item, index) => (index % 2 === 0 ? [[item, items[index + 1]]] : []));

/**
 * The page of a type whose cursor is an offset.
 * @param {Position} position
 */
function range({ cursor, length }, size = PAGE_ELEMENTS) {
  const end = Number(cursor) + size;
  return { bounds: [cursor, String(end - 1)], next: end < length ? String(end) : START };
}

/** @type {Record<string, {length: LengthCommand, unit: string, titles: string[], read: (at: Position) => Promise<Elements>}>} */
export const TYPES = {
  string: {
    length: "STRLEN",
    unit: "Bytes",
    titles: ["Offset", "Text"],
    async read(at) {
      const { bounds, next } = range(at, PAGE_BYTES);
      return { rows: [[at.cursor, await ask(at.database, "GETRANGE", at.key, ...bounds)]], next };
    },
  },
  hash: {
    length: "HLEN",
    unit: "Fields",
    titles: ["Field", "Value"],
    async read({ database, key, cursor }) {
      const [next, items] = await ask(database, "HSCAN", key, cursor, ...COUNT);
      return { rows: pairs(items), next };
    },
  },
  list: {
    length: "LLEN",
    unit: "Elements",
    titles: ["Index", "Element"],
    async read(at) {
      const { bounds, next } = range(at);
      const items = await ask(at.database, "LRANGE", at.key, ...bounds);
      return { rows: items.map((item, index) => [Number(at.cursor) + index, item]), next };
    },
  },
  set: {
    length: "SCARD",
    unit: "Members",
    titles: ["Member"],
    async read({ database, key, cursor }) {
      const [next, members] = await ask(database, "SSCAN", key, cursor, ...COUNT);
      return { rows: members.map((member) => [member]), next };
    },
  },
  zset: {
    length: "ZCARD",
    unit: "Members",
    titles: ["Member", "Score"],
    async read(at) {
      const { bounds, next } = range(at);
      return { rows: await ask(at.database, "ZRANGE", at.key, ...bounds, "WITHSCORES"), next };
    },
  },
  stream: {
    length: "XLEN",
    unit: "Entries",
    titles: ["Id", "Field", "Value"],
    async read({ database, key, cursor }) {
      const entries = await ask(database, "XRANGE", key, cursor, "+", "COUNT", String(PAGE_ELEMENTS + 1));
      const rows = entries.slice(0, PAGE_ELEMENTS).flatMap(([id, items]) => pairs(items).map((pair) => [id, ...pair]));
      return { rows, next: entries.at(PAGE_ELEMENTS)?.[0] ?? START };
    },
  },
};

/**
 * @param {number} database
 * @param {string} name
 * @param {string} cursor
 * @returns {Promise<ValuePage>}
 */
export async function loadValue(database, name, cursor) {
  const key = argument(name);
  const type = await ask(database, "TYPE", key);
  if (type === "none") return { type, length: 0, ttlMs: -1, rows: [], next: START };
  const [length, ttlMs] = await Promise.all([ask(database, TYPES[type].length, key), ask(database, "PTTL", key)]);
  return { type, length, ttlMs, ...(await TYPES[type].read({ database, key, cursor, length })) };
}

/**
 * @param {number} database
 * @param {string} key
 * @param {ValuePage} page
 */
export function showValue(database, key, { type, length, ttlMs, rows }) {
  if (type === "none") return empty("No such key", "It may have expired or been deleted.");
  const { unit, titles } = TYPES[type];
  /** @type {Column<Elements["rows"][0]>[]} */
  const columns = titles.map((title, index) => ({ title, cell: (row) => element(String(row[index])) }));
  const expiry = ttlMs < 0 ? "No expiry" : `Expires in ${format.seconds(ttlMs / 1000)}`;
  const replicas = h("a", { href: link("key", { key, database: String(database) }) }, "Show replicas");
  return [
    footnote([data(key), ` · ${type} · ${unit}: ${format.count(length)} · ${expiry} · `, replicas]),
    table("elements", rows, () => ({}), columns, 256),
  ];
}
