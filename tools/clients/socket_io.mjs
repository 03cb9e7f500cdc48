// Socket.IO's Redis adapter over ioredis, both unmodified: three servers that share the nodes must find each other's sockets.
//
// Run by `cargo xtask clients socket.io`. The adapter learns from PUBSUB NUMSUB how many servers must answer. If that count
// is too high, a request times out. If it is too low, sockets are missing.
import { once } from "node:events";
import { createServer } from "node:http";
import { createAdapter } from "@socket.io/redis-adapter";
import { Cluster, Redis } from "ioredis";
import { Server } from "socket.io";
import { io as connect } from "socket.io-client";
import { attempt, check, finish } from "./checks.mjs";
import { eventually, nodes } from "./failover.mjs";

const servers = 3;
const socketsOfServer = 4;
// Each makes a client for the server with the given number.
const modes = {
  plain: (server) => new Redis(nodes[server % nodes.length]),
  sentinel: () => new Redis({ sentinels: [...nodes], name: "mymaster" }),
  cluster: () => new Cluster([...nodes]),
};

async function start(mode, number) {
  const [publisher, subscriber] = [modes[mode](number), modes[mode](number)];
  await Promise.all([once(publisher, "ready"), once(subscriber, "ready")]);
  const http = createServer();
  const io = new Server(http, { adapter: createAdapter(publisher, subscriber, { key: mode }) });
  // The adapter does not wait for its subscriptions. This one is confirmed after them.
  await subscriber.subscribe(`${mode}-ready`);
  await once(http.listen(0, "127.0.0.1"), "listening");
  const url = `http://127.0.0.1:${http.address().port}`;
  const sockets = Array.from({ length: socketsOfServer }, () => connect(url, { forceNew: true, transports: ["websocket"] }));
  await Promise.all(sockets.map((socket) => new Promise((resolve) => socket.once("connect", resolve))));
  return { io, sockets };
}

async function run(mode) {
  const started = await Promise.all(Array.from({ length: servers }, (_, number) => start(mode, number)));
  const sockets = started.flatMap((server) => server.sockets);
  const ids = (list) => String(list.map((socket) => socket.id).sort());
  let heard = 0;
  sockets.forEach((socket) => socket.on("news", () => (heard += 1)));
  for (const [number, { io }] of started.entries()) {
    const found = await io.fetchSockets();
    check(ids(found) === ids(sockets), `${mode}: server ${number} finds ${found.length} of ${sockets.length} sockets`);
    io.emit("news");
  }
  check(await eventually(() => heard === servers * sockets.length), `${mode}: every socket hears every broadcast`);
}

for (const mode of Object.keys(modes)) await attempt(mode, () => run(mode));
finish();
