// ioredis, unmodified, against a cluster that requires TLS: a node is at $ANNULUS_PORT, and $ANNULUS_CACERT has issued the certificates.
//
// Run by `cargo xtask clients`. Every check prints what failed; the last line counts.
import { readFileSync } from "node:fs";
import { Redis, Cluster } from "ioredis";
import { attempt, check, expectError, finish } from "./checks.mjs";
import { eventually } from "./failover.mjs";

const node = { host: "127.0.0.1", port: Number(process.env.ANNULUS_PORT) };
const tls = { ca: readFileSync(process.env.ANNULUS_CACERT) };
const user = { tls, username: "shop", password: "secret" };

async function createUser() {
  const cluster = new Cluster([node], { redisOptions: { tls } });
  check((await cluster.acl("SETUSER", "shop", "on", ">secret", "~cart:*", "+@all", "-@admin")) === "OK", "ACL SETUSER");
  const lists = () => Promise.all(cluster.nodes().map((redis) => redis.acl("USERS")));
  check(await eventually(async () => (await lists()).every((names) => names.includes("shop"))), "every node has the user");
}

async function use(client, what) {
  const values = [...Array(100).keys()].map((number) => String(number).repeat(number * 1500));
  await Promise.all(values.map((value, number) => client.set(`cart:${number}`, value)));
  const read = await Promise.all(values.map((_, number) => client.get(`cart:${number}`)));
  check(read.join() === values.join(), `${what}: SET and GET`);
  await expectError(client.get("price:1"), "NOPERM", `${what}: a foreign key`);
}

await attempt("a user", createUser);
await attempt("a plain client", () => use(new Redis({ ...node, ...user }), "a plain client"));
await attempt("a cluster client", () => use(new Cluster([node], { redisOptions: user }), "a cluster client"));
finish();
