// A server with the page's files and made-up replies, for a cluster that is too large to start in a test.
// Node 1 is silent, node 2 runs an older version, and the last node bootstraps.

import { once } from "node:events";
import { readdirSync, readFileSync } from "node:fs";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";

const DIRECTORY = new URL("../../src/console/page/", import.meta.url);
export const FILES = new Map(readdirSync(DIRECTORY).map((name) => [name, readFileSync(new URL(name, DIRECTORY))]));

/** @type {Record<string, string>} */
const TYPES = { html: "text/html", css: "text/css", js: "text/javascript", svg: "image/svg+xml" };

/** @param {number} length */
const range = (length) => [...Array(length).keys()];
/**
 * A repeatable number from 0 to 1.
 * @param {number} seed
 */
const noise = (seed) => Math.abs(Math.sin(seed + 1) * 10_000) % 1;
/** @param {number} index */
const id = (index) => (0xa00000000000 + index).toString(16);
/** @param {number} index */
const address = (index) => `node-${index}.test:7379`;

/**
 * @param {number} seed
 * @param {number | null} cores
 * @returns {Load & Use}
 */
function figures(seed, cores) {
  /** @param {number} usual */
  const near = (usual) => cores && Math.round(usual * (0.8 + 0.4 * noise(seed + usual)));
  /** @param {number} usual */
  const sum = (usual) => cores && near(usual * cores);
  const latency = { p50_us: near(400), p99_us: near(2000), p999_us: near(6000) };
  const use = { memory_bytes: sum(1e9), disk_bytes: sum(2e10), keys: sum(4e6), hints: sum(9), clients: sum(30) };
  return { requests: sum(45_000), per_second: sum(9000), errors: sum(0), busy_percent: near(50), ...latency, ...use };
}

/**
 * @param {Member[]} members
 * @param {number} partitions_moving
 * @returns {Status}
 */
function status(members, partitions_moving) {
  const text = `SAFE, MOVING. Every key has at least 2 complete replicas. ${address(1)} has not answered for 9 s.`;
  const backup = { backup_to: "s3://backups/mock", backup_age_s: 600 };
  const ring = { partitions: 1024, copies: 3, read_quorum: 2, write_quorum: 2, map_epoch: 1, ring: "1" };
  return {
    safety: { state: "SAFE, MOVING", text, healthy: false, partitions_moving },
    node: { node_id: id(0), cluster_name: "mock", version: "0", durability: "sync", tls: "off", ...backup, ...ring },
    members,
  };
}

/**
 * The first node has every fault.
 * @param {string} node
 * @param {number} index
 * @returns {Resources}
 */
function resources(node, index) {
  const used = index === 0 ? 0.9 : 0.5;
  return {
    node,
    memory_bytes: used * 2 ** 34,
    memory_limit_bytes: 2 ** 34,
    fullest_core_percent: 100 * used,
    disk_free_bytes: (1 - used) * 2 ** 40,
    disk_size_bytes: 2 ** 40,
    certificate_seconds_left: index === 0 ? -1 : 5e6,
    backup_error: index === 0 ? "the store does not answer" : null,
  };
}

/** @param {number} size @returns {Omit<AdminReplies, "KEY"> & Pick<ReadReplies, "DBSIZE" | "SCAN">} */
function repliesOf(size) {
  const nodes = range(size);
  const owners = range(1024).map((at) =>
    nodes.toSorted((a, b) => noise(at * size + a) - noise(at * size + b)).slice(0, 3),
  );
  const moving = range(1024).filter((at) => owners[at].includes(size - 1));
  const usual = { role: "active", cores: 8, incarnation: 1, handing_over: 0, needed: false, slow: false, fault: "-" };
  const members = nodes.map((at) => ({
    ...usual,
    version: "0.4.0",
    node: id(at),
    address: address(at),
    zone: `rack-${Math.floor((3 * at) / size)}`,
    up: at !== 1,
    state: ["ok", "silent", "older"][at] ?? "ok",
    partitions: owners.filter((list) => list.includes(at)).length,
    filling: at === size - 1 ? moving.length : 0,
  }));
  const missing = members.filter(({ state }) => state !== "ok");
  const answering = members.filter(({ state }) => state === "ok");
  const fair_share = (3 * 1024) / size;
  const left = { bytes_left: 4e9, bytes_per_second: 3e7 };
  const keys = range(20).map((at) => ({ key: `cart:${10 + at}`, key_bytes: 7, database: 0 }));
  const point = { seconds: 5, nodes: answering.length };
  const request = { node: id(0), core: 0, command: "set", client: "client.test:50000" };
  return {
    STATUS: status(members, moving.length),
    MEMBERS: nodes.map((at) => ({ node: id(at), clients: address(at), peers: address(at) })),
    RING: {
      nodes: members.map((row) => ({
        ...row,
        weight: 100,
        fair_share,
        percent_of_fair: (100 * row.partitions) / fair_share,
      })),
    },
    "RING OWNERS": { nodes: nodes.map(id), owners, moving },
    TOP: {
      cluster: { seconds: 5, members: size, answering: answering.length, ...figures(0, 8 * size) },
      nodes: members.map((member, at) => ({ ...member, ...figures(at, member.state === "ok" ? 8 : null) })),
      cores: answering.flatMap(({ node }, at) =>
        range(8).map((core) => ({ node, core, ...figures(8 * at + core, 1) })),
      ),
    },
    "TOP HISTORY": {
      points: range(60).map((at) => ({
        ...point,
        seconds_ago: 295 - 5 * at,
        ...figures(at, at === 30 ? null : 8 * size),
      })),
      missing,
    },
    MOVES: {
      rebalance: { partitions_moving: moving.length, seconds_left: 130, ...left },
      moves: range(5).map((at) => ({ from: id(at), to: id(size - 1), partitions: 9 - at, waits_for: "data", ...left })),
      missing,
    },
    DBSIZE: 1e9,
    SCAN: ["7", []],
    RESOURCES: { nodes: answering.map(({ node }, at) => resources(node, at)), databases_with_keys: [], missing },
    EVENTS: { events: [{ unix_ms: 1.8e12, node: id(0), level: "warn", text: `is slow node=${id(1)}` }], missing },
    "BACKUP LIST": [{ run: "1", began: "2027-01-01T00:00:00Z", error: "its manifest has a wrong checksum" }],
    KEYSPACES: { policies: [], use_on_this_node: [], advice: [], ordered_indexes_on_this_node: [] },
    "HOTKEYS CLUSTER": {
      keys: keys.map((key, at) => ({ ...key, per_second: 9e4 / (at + 1), error_per_second: 64, hot: !at, nodes: 3 })),
      missing,
    },
    SLOW: {
      requests: keys.map((key, at) => ({ ...key, ...request, seconds_ago: at, duration_us: 9e5 / (at + 1) })),
      missing,
    },
  };
}

/**
 * A test may change `replies`, and reads the subcommands that arrived from `asked`.
 * @param {number} size
 */
export async function startMock(size) {
  const replies = repliesOf(size);
  /** @type {string[]} */
  const asked = [];
  const server = createServer(async (request, response) => {
    const file = request.url?.slice(1) || "index.html";
    if (FILES.has(file)) return response.setHeader("Content-Type", TYPES[file.split(".")[1]]).end(FILES.get(file));
    if (file !== "api/command") return response.end(JSON.stringify({ token: "mock", user: "default" }));
    const { command = [] } = /** @type {{command?: string[]}} */ (await json(request).catch(() => ({})));
    const name = command.filter((word) => /^(?!MATCH|COUNT)[A-Z]+$/.test(word)).join(" ");
    asked.push(name);
    response.end(JSON.stringify({ reply: Reflect.get(replies, name) }));
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  const { port } = /** @type {import("node:net").AddressInfo} */ (server.address());
  return { url: `http://127.0.0.1:${port}/`, replies, asked };
}
