// The producer or a worker of `queues.py`. The arguments are bull or bullmq, and produce or work.
import { appendFileSync } from "node:fs";
import { createInterface } from "node:readline";

const IN_FLIGHT = 16;
const url = process.env.QUEUE_URL;
const [library, role] = process.argv.slice(2);

const record = async (job) => appendFileSync(process.env.QUEUE_RUNS, `${job.data.number}\n`.padStart(10));
const report = (error) => console.log(`${library}: ${error.message}`);

async function withBull() {
  const { default: Queue } = await import("bull");
  const queue = new Queue("jobs", url).on("error", report);
  if (role === "work") queue.process(IN_FLIGHT, record);
  return (number) => queue.add({ number });
}

async function withBullMq() {
  const { Queue, Worker } = await import("bullmq");
  const connection = { url };
  const queue = new Queue("jobs", { connection }).on("error", report);
  if (role === "work") new Worker("jobs", record, { connection, concurrency: IN_FLIGHT }).on("error", report);
  return (number) => queue.add("job", { number });
}

const enqueue = await { bull: withBull, bullmq: withBullMq }[library]();
for await (const line of createInterface({ input: process.stdin })) {
  let [next, end] = line.split(" ").map(Number);
  const produce = async () => {
    while (next < end) await enqueue(next++);
  };
  await Promise.all(Array.from({ length: IN_FLIGHT }, produce));
}
process.exit();
