// Bull and BullMQ, unmodified, run every job that they have accepted, whatever happens to the nodes meanwhile.
//
// Run by `cargo xtask soak`, as the user `jobs` over TLS. It adds jobs until SIGTERM, waits for them, and prints each
// library's counts as JSON. A job may run twice: both libraries deliver it again if its acknowledgement has failed.
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import Bull from "bull";
import { Queue, Worker } from "bullmq";
import { check, finish } from "./checks.mjs";

const INTERVAL_MS = 150;
const CONCURRENCY = 4;
const DRAIN_MS = 120_000;
const redis = {
  host: "127.0.0.1",
  port: Number(process.env.ANNULUS_PORT),
  username: "jobs",
  password: process.env.ANNULUS_PASSWORD,
  tls: { ca: readFileSync(process.env.ANNULUS_CACERT) },
};
// By default a job whose delivery was lost waits for a minute, and fails the second time.
const recovery = { lockDuration: 4000, stalledInterval: 2000, maxStalledCount: 1000 };
const jobOptions = { removeOnComplete: true, removeOnFail: true, attempts: 100 };
const report = (library) => (error) => console.log(`${library}: ${error.message}`);

function withBull(record) {
  const queue = new Bull("old", { redis, settings: { ...recovery, retryProcessDelay: 500 } }).on("error", report("bull"));
  queue.process(CONCURRENCY, record);
  return (name) => queue.add({ name }, jobOptions);
}

function withBullMq(record) {
  const queue = new Queue("new", { connection: redis }).on("error", report("bullmq"));
  const options = { connection: redis, concurrency: CONCURRENCY, runRetryDelay: 500, ...recovery };
  new Worker("new", record, options).on("error", report("bullmq"));
  return (name) => queue.add("job", { name }, jobOptions);
}

let isOver = false;
process.on("SIGTERM", () => (isOver = true));
process.on("unhandledRejection", report("unhandled"));

async function run(library, open) {
  const [accepted, done] = [[], new Set()];
  const add = open(async (job) => void done.add(job.data.name));
  for (let number = 0; !isOver; number++) {
    const name = `${process.pid}:${number}`;
    await add(name).then(() => accepted.push(name), report(library));
    await sleep(INTERVAL_MS);
  }
  const missing = () => accepted.filter((name) => !done.has(name));
  for (const deadline = Date.now() + DRAIN_MS; missing().length > 0 && Date.now() < deadline; ) await sleep(100);
  console.log(JSON.stringify({ library, acknowledged: accepted.length, lost: missing().length }));
  check(accepted.length > 0, `${library} has accepted a job`);
  check(missing().length === 0, `${library} has not run the jobs ${missing().slice(0, 10)}`);
}

const runs = [run("bull", withBull), run("bullmq", withBullMq)];
console.log("ready");
await Promise.all(runs);
finish();
