// The members' names, numbers and colours, which are the same in every view.

import { h } from "./dom.js";
import { admin } from "./feeds.js";
import { compareText, UNKNOWN } from "./format.js";
import { link } from "./route.js";
import { badge, notice } from "./widgets.js";

/** @import {Column} from "./table.js" */

/** The number of classes `c0`, `c1` and so on. */
const COLOURS = 8;
/** Maximum members named in one notice. */
const NAMES_MAX = 5;

/** @param {string} state of a member that was asked for its figures */
export const absence = (state) => (state === "older" ? badge("warn", "older version") : badge("bad", state));

/**
 * The client address, by which the safety line and `annulus admin` name a member.
 * @param {AdminReplies["MEMBERS"][0]} member
 */
function address({ node, clients, peers }) {
  if (clients === "-") return node;
  return clients.replace(/^\*/, () => peers.replace(/:\d+$/, ""));
}

export class Cluster {
  constructor() {
    this.status = admin("STATUS");
    const { node, members = [] } = this.status.reply ?? {};
    // An address changes only with a restart.
    const version = members.map((member) => `${member.node} ${member.incarnation}`).join();
    const listed = node || this.status.error ? admin("MEMBERS", [], { every: 60, version }).reply : [];
    this.addresses = new Map(listed?.map((member) => [member.node, address(member)]));
    this.members = members.toSorted((a, b) => compareText(this.name(a.node), this.name(b.node)));
    this.numbers = new Map(this.members.map((member, number) => [member.node, number]));
    this.zones = [...new Set(members.map((member) => member.zone))].sort(compareText);
    this.isStandalone = node?.cluster_name === null;
    /** With more members than colours, a colour stands for a zone. */
    this.isLarge = members.length > COLOURS;
  }

  /** @param {string} id */
  name(id) {
    return this.addresses.get(id) ?? id;
  }

  /** @param {string} id @returns {Member | undefined} */
  member(id) {
    return this.members[this.numbers.get(id) ?? -1];
  }

  /** @param {string} id */
  colour(id) {
    const number = this.numbers.get(id);
    if (number === undefined) return "";
    return `c${this.isLarge ? this.zones.indexOf(this.members[number].zone) % COLOURS : number}`;
  }

  /**
   * A member's number and name, as a link to its load.
   * @param {string | null} id
   */
  chip(id) {
    if (id === null) return UNKNOWN;
    const number = this.numbers.has(id) && h("span.numeral", { class: this.colour(id) }, this.numbers.get(id));
    return h("a.chip", { href: link("load", { node: id }), title: `Node id ${id}` }, number, this.name(id));
  }

  /** @returns {Column<{node: string}>} */
  column() {
    return { title: "Node", cell: ({ node }) => this.chip(node), order: ({ node }) => this.name(node) };
  }

  /**
   * Rows in the members' order, after those that need attention.
   * @template {{node: string}} Row
   * @param {Row[]} rows
   * @param {(row: Row) => boolean} isFine
   */
  troubledFirst(rows, isFine) {
    /**
     * A short table shows all its rows anyway.
     * @param {Row} row
     */
    const rank = (row) => Number(this.isLarge && isFine(row));
    return rows.toSorted((a, b) => rank(a) - rank(b) || compareText(this.name(a.node), this.name(b.node)));
  }

  /**
   * Names the members whose figures a reply lacks.
   * @param {Missing} missing
   */
  missing(missing) {
    const names = missing.map(
      ({ node, state }) => `${this.name(node)} (${state === "older" ? "older version" : state})`,
    );
    const others = names.length > NAMES_MAX ? ` and ${names.length - NAMES_MAX} more` : "";
    return names.length > 0 && notice("warn", `Not included: ${names.slice(0, NAMES_MAX).join(", ")}${others}.`);
  }
}
