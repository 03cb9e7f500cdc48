// The parts from which views are built.

import { h } from "./dom.js";
import * as format from "./format.js";
import { link } from "./route.js";

/** @import {Attributes, Child} from "./dom.js" */
/** @import {Feed} from "./feeds.js" */
/** @typedef {"good" | "warn" | "bad" | "info" | "idle"} Tone */

/** Paths in a square of 16. Each tone has its own shape, so that no state depends on colour. */
const ICONS = {
  good: "M3 8.5l3.2 3.2L13 4.5",
  warn: "M8 2l6.5 11.5h-13zM8 6.5v3M8 11.5v.1",
  bad: "M4 4l8 8M12 4l-8 8",
  info: "M2.5 8h11M9.5 4l4 4-4 4",
  idle: "M8 2a6 6 0 1 0 .01 0M8 5v3.2l2 1.3",
  demo: "M4.5 2.5v11L13 8z",
  overview: "M8 1.5a6.5 6.5 0 1 0 .01 0M8 5a3 3 0 1 0 .01 0",
  load: "M1.5 8.5h3l2-5.5 3 10 2-4.5h3",
  rebalancing: "M2 5h11l-3-3M14 11H3l3 3",
  keyspaces: "M8 2l6 3-6 3-6-3zM2 8l6 3 6-3M2 11l6 3 6-3",
  hot: "M8 1.5c.5 3 4.5 4.5 4.5 8.5a4.5 4.5 0 0 1-9 0c0-1.5.7-2.7 1.5-3.5l1.5 1.5C7.5 6 6.5 4 8 1.5",
  slow: "M8 4a5.2 5.2 0 1 0 .01 0M8 9.2l2-2M6 1.5h4",
  key: "M5 8a3 3 0 1 0 .01 0M7.2 8.8L13.5 2.5M11.5 4.5l2 2",
  capacity: "M2 3h12v4H2zM2 9h12v4H2zM4.5 5h.1M4.5 11h.1",
  backups: "M2 3h12v3H2zM3 6v7h10V6M6.5 9h3",
  events: "M2.5 4h.1M6 4h8M2.5 8h.1M6 8h8M2.5 12h.1M6 12h8",
  browse: "M7 2.5a4.5 4.5 0 1 0 .01 0M10.3 10.3L14 14",
  trace: "M2 3.5h6M5 8h7M9 12.5h5",
};

/** @typedef {keyof typeof ICONS} IconName */

/** @param {IconName} name */
export const icon = (name) =>
  h("svg.icon", { viewBox: "0 0 16 16", "aria-hidden": true }, h("path", { d: ICONS[name] }));

/** @param {Tone} tone @param {string} text */
export const badge = (tone, text) => h("span.badge", { class: tone }, icon(tone), text);

/** @param {Tone} tone @param {Child} text */
export const notice = (tone, text) => h("p.notice", { class: tone }, icon(tone), h("span", {}, text));

/** @param {Child} text */
export const muted = (text) => h("span.muted", {}, text);

/** @param {Child} text */
export const footnote = (text) => h("p.footnote", {}, text);

/** @param {string} title @param {string} text */
export const empty = (title, text) => h("div.empty", {}, h("strong", {}, title), text);

/**
 * @param {string} title
 * @param {Child} body
 * @param {Child} aside
 */
export function card(title, body, aside = null, isStale = false) {
  const attributes = { key: title, "aria-label": title, class: isStale && "stale" };
  return h("section.card", attributes, h("header", {}, h("h2", {}, title), aside), body);
}

/**
 * A feed's reply, or the reason why it has none.
 * @template T
 * @param {Feed<T>} feed
 * @param {(reply: T) => Child} show
 */
function content(feed, show) {
  if (feed.reply) return show(feed.reply);
  const problem = feed.error ?? feed.failure;
  return problem ? notice("warn", problem) : h("div.empty", { "aria-busy": true }, "Loading…");
}

/** @param {Feed<unknown>} feed */
export const noNews = (feed) => `No news for ${format.seconds(feed.ageMs / 1000)}`;

/**
 * A card that shows one feed. An error stays inside it.
 * @template T
 * @param {string} title
 * @param {Feed<T>} feed
 * @param {(reply: T) => Child} show
 * @param {Child} [aside]
 */
export function panel(title, feed, show, aside = h("code.source", {}, feed.label)) {
  return card(title, content(feed, show), feed.isStale ? badge("idle", noNews(feed)) : aside, feed.isStale);
}

/**
 * A row of headline figures.
 * @template T
 * @param {Feed<T>} feed
 * @param {(reply: T) => Child} show
 */
export function tiles(feed, show) {
  const attributes = { "aria-label": "Summary", class: feed.isStale && "stale" };
  return h("section.card.tiles", attributes, content(feed, show), feed.isStale && badge("idle", noNews(feed)));
}

/**
 * @param {string} label
 * @param {Child} value
 * @param {Child} [detail]
 */
export function tile(label, value, detail) {
  return h("dl.tile", { "aria-label": label }, h("dt", {}, label), h("dd.value", {}, value), h("dd.muted", {}, detail));
}

/**
 * A figure with a bar.
 * @param {Figure | undefined} figure
 * @param {number} most
 * @param {format.Format} show
 */
export function meter(figure, most, show) {
  if (typeof figure !== "number") return format.UNKNOWN;
  const bar = h("rect", { height: "100%", width: `${Math.min(100, (100 * figure) / (most || 1))}%` });
  return h("span.meter", {}, show(figure), h("svg", { "aria-hidden": true }, bar));
}

/**
 * The number of bytes that the server's printable text stands for.
 * @param {string} text
 */
export const byteLength = (text) => new TextEncoder().encode(text.replace(/\\x[0-9a-f]{2}|\\\\/gi, "?")).length;

/**
 * A key or value. `bdi` keeps right-to-left text from reordering its neighbours.
 * @param {string} text
 * @param {Figure} length
 */
export function data(text, length = null) {
  const isCut = length !== null && byteLength(text) < length;
  return [text ? h("bdi.data", {}, text) : muted("(empty)"), isCut && muted(` … of ${format.bytes(length)}`)];
}

/**
 * A key that the server has cut short has no link, since that would name another key.
 * @param {NamedKey} named
 */
export function keyLink({ key, key_bytes, database }) {
  if (key === null) return format.UNKNOWN;
  if (byteLength(key) < key_bytes) return data(key, key_bytes);
  return h("a", { href: link("key", { key, database: String(database) }) }, data(key));
}

/** @param {Event} event */
export const inputValue = (event) => /** @type {HTMLInputElement} */ (event.target).value;

/** @param {string} label @param {Attributes} attributes */
export function field(label, attributes) {
  const input = h("input", { autocomplete: "off", autocapitalize: "off", spellcheck: "false", ...attributes });
  return h("label.field", { key: label }, label, input);
}

/**
 * @param {string} label
 * @param {string[][]} options value and text
 * @param {string} value
 * @param {(value: string) => void} pick
 */
export function select(label, options, value, pick) {
  const list = options.map(([value, text]) => h("option", { key: value, value }, text ?? value));
  const attributes = { value, "aria-label": label };
  return h(
    "label.field",
    { key: label },
    label,
    h("select", { ...attributes, onchange: (event) => pick(inputValue(event)) }, list),
  );
}

/**
 * @param {string} label
 * @param {string[][]} options value and text
 * @param {string} chosen
 * @param {(value: string) => void} pick
 */
export function segments(label, options, chosen, pick) {
  const buttons = options.map(([value, text]) =>
    h("button", { "aria-pressed": String(value === chosen), onclick: () => pick(value) }, text),
  );
  return h("div.segments", { role: "group", "aria-label": label }, buttons);
}

/**
 * @param {string} action
 * @param {(values: Record<string, string>) => unknown} submit
 * @param {Child} fields
 */
export function form(action, submit, fields) {
  /** @param {Event} event */
  const onsubmit = (event) => {
    event.preventDefault();
    const values = [...new FormData(/** @type {HTMLFormElement} */ (event.target))];
    submit(Object.fromEntries(values.map(([name, value]) => [name, String(value)])));
  };
  return h("form.fields", { onsubmit }, fields, h("button.primary", {}, action));
}
