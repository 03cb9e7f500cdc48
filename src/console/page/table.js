// Tables that sort by a click on a heading.

import { h, update } from "./dom.js";
import * as format from "./format.js";

/** @import {Attributes, Child} from "./dom.js" */
/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: Row) => Child} cell
 * @property {(row: Row) => string | Figure | undefined} [order] the value to sort by
 * @property {"number" | "wide"} [kind]
 */

/**
 * The user's choices, by the table's name.
 * @type {Map<string, {by: string, sign: number, showsAll: boolean}>}
 */
const choices = new Map();

/**
 * @template Row
 * @param {string} title
 * @param {(row: Row) => Figure | undefined} order
 * @param {(figure: Figure | undefined) => Child} show
 * @returns {Column<Row>}
 */
export function figure(title, order, show = format.count) {
  return { title, order, kind: "number", cell: (row) => show(order(row)) };
}

/**
 * @template Row
 * @param {string} title
 * @param {(row: Row) => string | null} order
 * @returns {Column<Row>}
 */
export function text(title, order) {
  return { title, order, cell: (row) => order(row) || format.UNKNOWN };
}

/**
 * Rows without a value come last, in both directions.
 * @template Row
 * @param {Row[]} rows
 * @param {Column<Row>["order"]} order
 * @param {number} sign
 */
function sorted(rows, order, sign) {
  if (!order) return rows;
  return rows.toSorted((first, second) => {
    const [a, b] = [order(first) ?? null, order(second) ?? null];
    if (a === null || b === null) return Number(a === null) - Number(b === null);
    return sign * (typeof a === "number" && typeof b === "number" ? a - b : format.compareText(`${a}`, `${b}`));
  });
}

/**
 * Shows the first `limit` rows, and all of them on request. `attributes` gives each row at least its `key`.
 * @template Row
 * @param {string} name
 * @param {Row[]} rows
 * @param {(row: Row) => Attributes} attributes
 * @param {(Column<Row> | false)[]} wanted
 */
export function table(name, rows, attributes, wanted, limit = 64) {
  const choice = choices.get(name) ?? { by: "", sign: 1, showsAll: false };
  choices.set(name, choice);
  const columns = wanted.filter((column) => column !== false);
  const headings = columns.map(({ title, kind, order }) => {
    const isChosen = choice.by === title;
    const firstSign = kind === "number" ? -1 : 1;
    const onclick = () => update(choice, { by: title, sign: isChosen ? -choice.sign : firstSign });
    const direction = isChosen && (choice.sign > 0 ? "ascending" : "descending");
    return h("th", { class: kind, "aria-sort": direction }, order ? h("button", { onclick }, title) : title);
  });
  const all = sorted(rows, columns.find(({ title }) => title === choice.by)?.order, choice.sign);
  const body = (choice.showsAll ? all : all.slice(0, limit)).map((row) => {
    const cells = columns.map(({ kind, cell }) => h("td", { class: kind }, cell(row)));
    return h("tr", attributes(row), cells);
  });
  const onclick = () => update(choice, { showsAll: !choice.showsAll });
  return [
    h("div.scroll", {}, h("table", {}, h("thead", {}, h("tr", {}, headings)), h("tbody", {}, body))),
    rows.length > limit &&
      h("button.more", { onclick }, choice.showsAll ? `Show ${limit}` : `Show all ${format.count(rows.length)}`),
  ];
}
