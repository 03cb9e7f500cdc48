// Real nodes on loopback, and a client for them.
//
// Invariant: each process that was started gets SIGTERM before this one ends.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { connect, createServer } from "node:net";
import { dirname, join } from "node:path";
import { text } from "node:stream/consumers";
import { DEADLINE_MS, until } from "./browser.js";

export const BINARY = process.env.ANNULUS_BINARY ?? "../../target/ci/annulus";
/** Below the ports of the other tests, which run at the same time. */
const FIRST_PORT = Number(process.env.ANNULUS_PORT ?? 2100);

/** @type {import("node:child_process").ChildProcess[]} */
const children = [];
/** @type {string[]} */
const directories = [];

function terminate() {
  return children.splice(0).filter((child) => child.kill("SIGCONT") && child.kill("SIGTERM"));
}
process.on("exit", terminate).on("SIGTERM", () => process.exit(1));

export async function stopServers() {
  await Promise.all(terminate().map((child) => once(child, "exit")));
  for (const directory of directories.splice(0)) rmSync(directory, { recursive: true });
}

/** Beside the binary, since the system's temporary directory may lack direct I/O. */
export function newDirectory() {
  directories.unshift(mkdtempSync(join(dirname(BINARY), "console-test-")));
  return directories[0];
}

/** @param {number} port */
function isFree(port) {
  return new Promise((resolve) => {
    const server = createServer().on("error", () => resolve(false));
    server.listen(port, "127.0.0.1", () => server.close(() => resolve(true)));
  });
}

/**
 * A base port with free client and HTTP ports for each node.
 * @param {number} nodes
 */
async function freePort(nodes, first = FIRST_PORT) {
  const offsets = Array.from({ length: nodes }, (_, node) =>
    [0, 1, 2, 2000].map((offset) => 100 * node + offset),
  ).flat();
  for (let step = 0; step < 20; step++) {
    const base = first + 5 * ((process.pid + step) % 20);
    if ((await Promise.all(offsets.map((offset) => isFree(base + offset)))).every(Boolean)) return base;
  }
  assert.fail(`no free ports from ${first} on`);
}

/**
 * Starts a program, and waits until its output matches all patterns.
 * @param {string} program
 * @param {(string | number)[]} words
 * @param {RegExp[]} patterns
 */
export async function start(program, words, ...patterns) {
  const child = spawn(program, words.map(String), { stdio: ["ignore", "pipe", "pipe"] });
  await once(child, "spawn");
  children.push(child);
  let output = "";
  for (const stream of [child.stdout, child.stderr]) {
    stream.on("data", (chunk) => {
      output += chunk;
    });
  }
  await until(`${words[0]} prints ${patterns}`, () => {
    assert.equal(child.exitCode, null, output);
    return patterns.every((pattern) => pattern.test(output));
  });
  return { child, output };
}

/** @param {string[]} settings */
export async function startNode(...settings) {
  // The five nodes of another suite may start at the same time.
  const port = await freePort(1, FIRST_PORT + 500);
  const flags = ["--data", newDirectory(), "--listen", `127.0.0.1:${port}`, "--cores", 1, ...settings];
  const { child } = await start(BINARY, ["serve", ...flags], /^ready /m);
  return { child, port, url: `http://127.0.0.1:${port + 2000}/` };
}

/**
 * `url` is the console of node 0, and `demoUrl` that of the supervisor.
 * @param {number} nodes
 * @param {string[]} settings
 */
export async function startDev(nodes, ...settings) {
  const port = await freePort(nodes);
  const address = /http:\S+#token=\S+(?=\s)/;
  // The nodes share the CPUs with the browser, which must cause neither timeouts nor demotions.
  const flags = [
    "--nodes",
    nodes,
    "--dir",
    newDirectory(),
    "--base-port",
    port,
    "--",
    "--deadline",
    "5s",
    "--demote-when-slow",
    "false",
    ...settings,
  ];
  const { output } = await start(BINARY, ["dev", ...flags], /^ready /m, address);
  return { port, url: `http://127.0.0.1:${port + 2000}/`, demoUrl: String(output.match(address)) };
}

/**
 * Sends inline commands, and returns the replies in RESP.
 * @param {number} port
 * @param {string[]} commands
 */
export function send(port, ...commands) {
  const socket = connect({ port, host: "127.0.0.1", signal: AbortSignal.timeout(DEADLINE_MS) });
  socket.write([...commands, "QUIT", ""].join("\r\n"));
  return text(socket);
}

/**
 * Repeats commands until none is refused: on a busy machine one may time out.
 * @param {number} port
 * @param {string[]} commands
 */
export function ensure(port, ...commands) {
  return until(commands.join(), async () => !/^-/m.test(await send(port, ...commands)));
}
