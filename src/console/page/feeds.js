// Polling. A view asks for its data while it is described, and gets the newest answer. A request is repeated as long as
// each redraw asks for it, so only the visible view causes requests.
//
// Invariant: a feed has at most one request in flight.

import { commandBody, post } from "./api.js";
import { redraw } from "./dom.js";

/** @import {Argument, Outcome} from "./api.js" */
/** @template T @typedef {Outcome<T> & {label: string, ageMs: number, isStale: boolean}} Feed */
/**
 * A request is repeated `every` so many seconds, and whenever its `version` changes. One that has failed is
 * repeated sooner, unless `every` is infinite.
 * @typedef {{every?: number, version?: string}} Schedule
 */

const TICK_MS = 1000;
const STALE_MS = 3000;

let tick = 0;
setInterval(() => {
  tick++;
  redraw();
}, TICK_MS);

class Poller {
  /** @type {Outcome<unknown>} */
  outcome = {};
  /** The last time at which the outcome was known to be current. The wall clock also runs while a laptop sleeps. */
  currentAt = Date.now();
  sentTick = -1;
  /** @type {string | undefined} */
  version;
  isInFlight = false;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  staleTimer;

  /**
   * @param {string} route
   * @param {object} body
   * @param {Schedule} schedule
   */
  async poll(route, body, { every = 1, version }) {
    if (this.isInFlight) return;
    const hasSucceeded = this.outcome.reply !== undefined && !this.outcome.failure;
    const period = hasSucceeded || every === Infinity ? every : 1;
    // The server counts and logs each refusal, so a refused command is repeated rarely.
    const wait = this.outcome.error?.startsWith("NOPERM") ? 10 : period;
    if (version === this.version && tick < this.sentTick + wait) {
      if (wait > 1) this.currentAt = Date.now();
      return;
    }
    Object.assign(this, { isInFlight: true, sentTick: tick, version });
    const outcome = await post(route, body);
    this.isInFlight = false;
    this.outcome = outcome.failure && every !== Infinity ? { reply: this.outcome.reply, ...outcome } : outcome;
    if (!outcome.failure) {
      this.currentAt = Date.now();
      clearTimeout(this.staleTimer);
      this.staleTimer = setTimeout(redraw, STALE_MS);
    }
    redraw();
  }
}

/** @type {Map<string, Poller>} */
const pollers = new Map();
/** @type {Set<string>} */
const wanted = new Set();

/**
 * @template T
 * @param {string} route
 * @param {object} body
 * @param {Schedule} schedule
 * @returns {Feed<T>}
 */
export function feed(route, body, schedule = {}) {
  const key = route + JSON.stringify(body);
  const poller = pollers.get(key) ?? new Poller();
  pollers.set(key, poller);
  wanted.add(key);
  void poller.poll(route, body, schedule);
  const ageMs = Date.now() - poller.currentAt;
  const outcome = /** @type {Outcome<T>} */ (poller.outcome);
  return { ...outcome, label: "", ageMs, isStale: ageMs >= STALE_MS };
}

/**
 * The feed of a DYN.ADMIN subcommand.
 * @template {keyof AdminReplies} Name
 * @param {Name} name
 * @param {Argument[]} rest
 * @param {Schedule & {database?: number, node?: number}} options
 * @returns {Feed<AdminReplies[Name]>}
 */
export function admin(name, rest = [], options = {}) {
  const body = commandBody(["DYN.ADMIN", ...name.split(" "), ...rest], options);
  return { ...feed("command", body, options), label: `DYN.ADMIN ${name}` };
}

/**
 * The feed of a database's number of keys.
 * @param {number} database
 * @param {Schedule} schedule
 * @returns {Feed<ReadReplies["DBSIZE"]>}
 */
export const databaseSize = (database, schedule) => feed("command", commandBody(["DBSIZE"], { database }), schedule);

/** Ends the feeds that no view has asked for since the last call. */
export function dropUnusedFeeds() {
  for (const key of pollers.keys()) {
    if (!wanted.has(key)) pollers.delete(key);
  }
  wanted.clear();
}
