// The load of `cargo xtask bench transactions`: node bench_transactions.mjs WORKLOAD IN_FLIGHT SECONDS PORT...
// A closed loop, dealt to the ports in turn. Prints the operations, the seconds and the median latency in microseconds.
import Bull from "bull";
import Redis from "ioredis";

const [workload, ...numbers] = process.argv.slice(2);
const [inFlight, seconds, ...ports] = numbers.map(Number);
const address = (index) => ({ host: "127.0.0.1", port: ports[index % ports.length] });

function fail(error) {
  console.error(error);
  process.exit(1);
}

// One queue, with a producer and a worker at each port. An operation lasts from a job's addition to its completion.
async function jobs() {
  const waiting = [];
  const queues = ports.map((_, index) => new Bull("bench", { redis: address(index) }));
  for (const queue of queues) {
    queue.on("error", fail).on("completed", (job) => waiting[job.data.loop]());
    queue.process(Math.ceil(inFlight / ports.length), async () => {});
    await queue.isReady();
  }
  return Array.from({ length: inFlight }, (_, loop) => () => new Promise((resolve) => {
    waiting[loop] = resolve;
    queues[loop % queues.length].add({ loop }, { removeOnComplete: true }).catch(fail);
  }));
}

// A connection with two keys of its own.
async function connection(_, loop) {
  const redis = new Redis(address(loop)).on("error", fail);
  const keys = [`${workload}${loop}:a`, `${workload}${loop}:b`];
  await redis.ping();
  if (workload === "incr") return () => redis.incr(keys[0]);
  if (workload === "multi") {
    return async () => {
      for (const [error] of await redis.multi().incr(keys[0]).decr(keys[1]).exec()) if (error) fail(error);
    };
  }
  await redis.rpush(keys[1], "x".repeat(100));
  return async () => (await redis.lmove(...keys.reverse(), "LEFT", "RIGHT")) ?? fail("the element is lost");
}

const loops = await (workload === "bull" ? jobs() : Promise.all(Array.from({ length: inFlight }, connection)));
const latencies = [];
const start = performance.now();
await Promise.all(loops.map(async (operate) => {
  for (let sent = performance.now(); sent < start + seconds * 1000; sent = performance.now()) {
    await operate();
    latencies.push(performance.now() - sent);
  }
}));
const elapsed = performance.now() - start;
latencies.sort((one, other) => one - other);
console.log(latencies.length, elapsed / 1000, latencies[latencies.length >> 1] * 1000);
process.exit(0);
