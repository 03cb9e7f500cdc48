// rate-limiter-flexible over ioredis, both unmodified. With three nodes ioredis is in Sentinel mode.
//
// Run by `cargo xtask clients frameworks`. The settings are those of `src/manual/clients.md`.
import { Redis } from "ioredis";
import { RateLimiterRedis } from "rate-limiter-flexible";
import { check, finish } from "./checks.mjs";
import { eventually, isCluster, nodes, run } from "./failover.mjs";

const storeClient = new Redis(isCluster ? { sentinels: [...nodes], name: "mymaster" } : nodes[0]);
storeClient.on("error", (error) => console.log(`ioredis: ${error.message}`));
const limiterOf = (points, duration) => new RateLimiterRedis({ storeClient, points, duration, keyPrefix: `${points}in${duration}` });

// The limiter rejects with an Error when the store fails, and with a result when the points are used up.
const passes = (limiter, key) => limiter.consume(key).then(() => true, (why) => why instanceof Error && Promise.reject(why));

async function connection(phase) {
  await storeClient.ping();
  const port = storeClient.stream.remotePort;
  check((port === nodes[process.env.ANNULUS_MASTER ?? 0].port) === (phase === "whole"), `ioredis uses port ${port}`);
}

async function points(phase) {
  const limiter = limiterOf(10, 3600);
  const first = await limiter.consume(phase, 2);
  check(first.remainingPoints === 8 && first.isFirstInDuration && first.msBeforeNext > 3_500_000, `consume ${first}`);
  check((await limiter.penalty(phase, 3)).consumedPoints === 5, "penalty");
  check((await limiter.reward(phase, 1)).consumedPoints === 4, "reward");
  check((await limiter.get(phase)).consumedPoints === 4, "get");
  await limiter.block(phase, 100);
  check(!(await passes(limiter, phase)), "block");
  check((await limiter.delete(phase)) && (await limiter.get(phase)) === null, "delete");
  check((await limiterOf(10, 0).consume(phase)).msBeforeNext === -1, "points that never expire");
}

async function concurrent(phase) {
  const limiter = limiterOf(50, 3600);
  const passed = (await Promise.all(Array.from({ length: 200 }, () => passes(limiter, phase)))).filter(Boolean);
  check(passed.length === 50, `${passed.length} of 200 concurrent requests pass a limit of 50`);
  check(!(await passes(limiter, "whole")), "the first user is still refused");
}

async function windows(phase) {
  const limiter = limiterOf(1, 1);
  check(await eventually(async () => !(await passes(limiter, phase))), "a window fills");
  check(await eventually(() => passes(limiter, phase)), "a window ends");
}

const plenty = limiterOf(1_000_000, 3600);
await run([connection, points, concurrent, windows], async () => (await plenty.consume("counter")).consumedPoints);
finish();
