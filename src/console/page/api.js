// Requests to the server, and the login. The token of a login stays in memory.

import { update } from "./dom.js";
import { parameter } from "./route.js";

const TIMEOUT_MS = 10_000;

/** @typedef {string | {hex: string}} Argument */
/**
 * `error` is a refusal, such as NOPERM. `failure` means that no node has answered.
 * @template T
 * @typedef {{reply?: T, error?: string, failure?: string}} Outcome
 */

export const session = {
  token: parameter("token"),
  user: "",
  /** The reason why the login form is shown. */
  message: "",
  /** Under `annulus dev`: the index of the node that gets the commands, or "" for any running one. */
  via: "",
};

/**
 * @template T
 * @param {string} route
 * @param {object} body
 * @returns {Promise<Outcome<T>>}
 */
export async function post(route, body, timeoutMs = TIMEOUT_MS) {
  const { token } = session;
  try {
    const response = await fetch(`api/${route}`, {
      method: "POST",
      headers: { "Content-Type": "application/json", ...(token ? { Authorization: `Bearer ${token}` } : {}) },
      body: JSON.stringify(body),
      signal: AbortSignal.timeout(timeoutMs),
    });
    if (response.status === 401 && token && token === session.token) {
      update(session, { token: null, message: "The login has ended. Log in again." });
    }
    if (response.ok) {
      const json = await response.json();
      return route === "command" ? json : { reply: json };
    }
    const { error = `HTTP status ${response.status}` } = await response.json().catch(() => ({}));
    return response.status >= 500 || response.status === 429 ? { failure: error } : { error };
  } catch {
    return { failure: `${location.host} does not answer` };
  }
}

/**
 * The body that runs a command.
 * @param {Argument[]} command
 * @param {{database?: number, node?: number}} options
 */
export function commandBody(command, { database, node }) {
  return { command, database, node: node ?? (session.via ? Number(session.via) : undefined) };
}

/**
 * Undoes the escapes `\xNN` and `\\`, with which the server prints keys.
 * @param {string} text
 * @returns {Argument}
 */
export function argument(text) {
  if (!text.includes("\\")) return text;
  const parts = text.split(/(\\x[0-9a-fA-F]{2}|\\\\)/).map((part, index) => {
    if (index % 2 === 1) return part === "\\\\" ? "5c" : part.slice(2).toLowerCase();
    return Array.from(new TextEncoder().encode(part), (byte) => byte.toString(16).padStart(2, "0")).join("");
  });
  return { hex: parts.join("") };
}

/**
 * Without credentials, this succeeds if `default` needs no password.
 * @param {Record<string, string>} [credentials]
 */
export async function logIn(credentials) {
  /** @type {Outcome<{token: string, user: string}>} */
  const { reply, error, failure } = await post("login", credentials ?? {});
  update(session, { ...reply, message: failure ?? (credentials && error) ?? "" });
}

export function logOut() {
  void post("logout", {});
  update(session, { token: null, message: "" });
}
