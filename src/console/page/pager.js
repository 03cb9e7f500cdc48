// Pages of a listing with a cursor. A page is read when the user asks for it, and is never polled.
//
// Invariant: a pager holds one page, and never shows that of another listing or another login.

import { commandBody, post, session } from "./api.js";
import { h, redraw, update } from "./dom.js";
import { panel } from "./widgets.js";

/** @import {Argument, Outcome} from "./api.js" */
/** @import {Child} from "./dom.js" */

/** The cursor before the first page and after the last one, as in SCAN. */
export const START = "0";

/**
 * Runs a command once. Throws its error.
 * @template {keyof ReadReplies} Name
 * @param {number} database
 * @param {Name} name
 * @param {Argument[]} rest
 * @returns {Promise<ReadReplies[Name]>}
 */
export async function ask(database, name, ...rest) {
  /** @type {Outcome<ReadReplies[Name]>} */
  const { reply, error, failure } = await post("command", commandBody([name, ...rest], { database }));
  if (reply === undefined) throw new Error(error ?? failure);
  return reply;
}

/** @template {{next: string}} Page */
export class Pager {
  identity = "";
  /** The cursors of the pages up to the shown one. */
  cursors = [START];
  /** @type {Outcome<Page>} */
  outcome = {};

  /** Lets the next redraw read the first page again. */
  reset() {
    this.identity = "";
  }

  /** @param {string[]} cursors @param {(cursor: string) => Promise<Page>} load */
  turn(cursors, load) {
    /** @type {Outcome<Page>} */
    const outcome = {};
    this.cursors = cursors;
    this.outcome = outcome;
    redraw();
    load(cursors[cursors.length - 1]).then(
      (reply) => update(outcome, { reply }),
      (error) => update(outcome, { error: error.message }),
    );
  }

  /**
   * @param {string} title
   * @param {unknown} listing all that `load` depends on
   * @param {(cursor: string) => Promise<Page>} load
   * @param {(page: Page) => Child} show
   */
  panel(title, listing, load, show) {
    const identity = JSON.stringify([session.token, session.via, listing]);
    if (identity !== this.identity) this.turn([START], load);
    this.identity = identity;
    const { cursors, outcome } = this;
    const next = outcome.reply?.next ?? START;
    /** @param {string} name @param {string[]} to @param {boolean} disabled */
    const button = (name, to, disabled) => h("button", { disabled, onclick: () => this.turn(to, load) }, name);
    const buttons = h("span.badges", {}, [
      button("Previous", cursors.slice(0, -1), cursors.length === 1),
      button("Next", [...cursors, next], next === START),
      button("Refresh", cursors, !outcome.reply && !outcome.error),
    ]);
    return panel(title, { ...outcome, label: "", ageMs: 0, isStale: false }, show, buttons);
  }
}
