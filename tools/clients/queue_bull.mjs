// The producer or a worker of `queues.py`. The argument is produce or work.
import { appendFileSync } from "node:fs";
import { createInterface } from "node:readline";
import Queue from "bull";

const IN_FLIGHT = 16;

const queue = new Queue("jobs", process.env.QUEUE_URL);
queue.on("error", (error) => console.log(`Bull: ${error.message}`));
if (process.argv[2] === "work") {
  queue.process(IN_FLIGHT, async (job) => appendFileSync(process.env.QUEUE_RUNS, `${job.data.number}\n`.padStart(10)));
}
for await (const line of createInterface({ input: process.stdin })) {
  let [next, end] = line.split(" ").map(Number);
  const produce = async () => {
    while (next < end) await queue.add({ number: next++ });
  };
  await Promise.all(Array.from({ length: IN_FLIGHT }, produce));
}
process.exit();
